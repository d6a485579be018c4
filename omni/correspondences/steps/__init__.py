"""The steps that refine the selected tracks, each an `omni.correspondences.interface.Step`.

`cutouts` tracks objects without their background, and `imported` adds another tracker's tracks.
"""

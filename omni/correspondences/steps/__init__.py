"""The steps that refine the selected tracks, each an `omni.correspondences.interface.Step`.

In the order of `FlowTracker.steps`: `redetection` recovers lost points by their appearance,
`cutouts` tracks objects without their background, and `imported` adds another tracker's tracks.
"""

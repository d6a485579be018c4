"""Video editing algorithms: painting, inpainting, mask propagation and stabilization.

The functions here work on arrays; `omni.tasks` connects them to files.
"""

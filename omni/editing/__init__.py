"""Video editing algorithms: painting, inpainting, mask propagation and stabilization.

Painting builds on `Warper`, which maps the pixels of one frame into another. The
functions here work on arrays; `omni.tasks` connects them to files.
"""

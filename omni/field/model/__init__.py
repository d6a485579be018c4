"""The quasi-3D field of OmniMotion's method section: tensors in, tensors out.

No files and no choice of device. May import `omni.maths` and the sizes in `omni.config`.
"""

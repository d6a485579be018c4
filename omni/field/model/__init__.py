"""The quasi-3D representation of OmniMotion (Wang et al. 2023), as PyTorch modules.

A `field` consists of a `bijection` and a canonical `volume`, and is rendered by `rendering`. The
bijection composes `plane_coupling` with `grid_coupling` or `mlp_coupling` layers within the depth
`bands`. `encodings` and `kernels` hold the input encodings and the fast CPU code of these parts,
and `axes` names the coordinates.
"""

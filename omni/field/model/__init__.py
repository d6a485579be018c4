"""The quasi-3D representation of OmniMotion (Wang et al. 2023), as PyTorch modules."""

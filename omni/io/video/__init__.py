"""Video and image files: reading frames and masks, writing videos and images."""

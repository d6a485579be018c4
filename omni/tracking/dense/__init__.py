"""Track every pixel of a frame."""

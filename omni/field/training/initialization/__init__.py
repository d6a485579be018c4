"""Initialize a field from long tracks: pseudo-depth, warm start of the motion, and volume."""

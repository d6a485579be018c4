"""Initialize a field from long tracks: pseudo-depth, a warm start of the motion, then the volume."""

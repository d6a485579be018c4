"""Initialize a layered field from long tracks: motions, pixel labels, depth order and textures."""

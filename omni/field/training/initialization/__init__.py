"""Initialize a field from long tracks: pseudo-depth, warm start of the motion, and volume.

`initial_field.initialize_field` runs the steps in order:

1. `pseudo_depth` orders the motion groups of `grouping` in depth. The groups grow from the clusters
   of `clustering`, and `homography` fits their motion.
2. `warm_start` fits the bijection to the tracks.
3. `depth_maps` gives every pixel a depth.
4. `voxelization` turns the frames and their depth maps into voxels.
5. `distillation` trains a hash grid to reproduce the voxels, if the model has one.

Steps 3 and 4 evaluate the bijection only at the nodes of a `lattice`.
"""

"""Track all pixels of a frame by interpolating between the nodes of a lattice.

1. `lattice` divides the frame into square cells. The node at the center of each is an ordinary
   query, which passes through `omni.tracking.steps`.
2. `strips` gives each pixel an anchor: the node of its cell or, if the nodes around it move apart,
   the one that `surface_choice` rates best. A marker can lie between the nodes, so each detail of
   the original frame gets a node of its own.
3. `blending` interpolates a pixel bilinearly between the four nodes around it, its corners, which
   leaves no seams. A corner on another surface is replaced by the affine motion of the anchor
   (`node_motion`), because nothing lies between two surfaces.

`runner` offers these steps to the scheduler.
"""

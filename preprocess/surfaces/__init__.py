"""Find the plain surfaces that do not move, such as a table, a wall or the floor of an arena.

Optical flow on such a surface follows shadows and whatever passes, and no local test can tell.
SAM 2 sees it as a whole, so its outline and its few marks can speak for all of it.

`splitting` proposes masks by appearance, `trimming` fits them to the colors, and `judgment` decides
whether they move. `stage` applies these to a video. `omni.correspondences.scene.surfaces` then
gives the points on them their paths.
"""

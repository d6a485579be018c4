"""Find points again that optical flow has lost.

1. In some probe frames, `descriptor_search` finds the best match of each point that is hidden, or
   that no longer looks like itself, and gives it a probability. Without an appearance model,
   `color_search` seeks the point near its expected place. Both return `matches.Matches`.
2. A position that matches far worse than another place loses its confidence.
3. `linking` tracks the point from its best match, and links this tracklet to its track.
4. Where flow fails too soon for a tracklet, as on a fast limb, `guiding` leads the track through
   the matches themselves.

`redetector.Redetector` runs these steps. `witnesses` tell a point from its look-alikes, and
`sightings` chooses the frame from which a track is continued.
"""

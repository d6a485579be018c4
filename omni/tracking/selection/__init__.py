"""Selection among all track hypotheses of a point, frame by frame.

`nodes` says which tracks around a point may take it along, `candidates` gathers all hypotheses,
`features` describes them, `network` selects, and `redetection` finds lost points again. May import
what `omni.tracking` may, and of it what lies below: `appearance`, `links`, `integration`,
`fusion`, `structure` and `uncertainty`.
"""

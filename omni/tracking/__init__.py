"""From stored flows and a field to tracks.

    links -> integration -> candidates -> selection -> smoothing -> uncertainty -> tracks

`links` follows points along stored flows and `imported` beside another tracker's tracks,
`integration` joins them to chains, `selection` picks the best of all track hypotheses frame by
frame, `fusion` makes one path of them, `uncertainty` says how far off it may be, and `readout` runs
all this for queries; `anchors` are its tracks of a coarse grid, from which `dense` answers every
pixel of a frame. `corrections` and `pins` are what was changed by hand.
May import everything of `omni` below it: `maths`, `system`, `config`, `store`, `field`.
"""

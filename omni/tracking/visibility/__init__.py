"""Whether a point is visible, and why not.

`rules` makes every decision. `contradiction` is the test of a position's colors that it uses, and
`lost_tracks` warns about the tracks that fail.
"""

"""Properties of a video that all queries share.

`analysis` computes each of them once. The largest is the `reconstruction` of the static scene,
which `bundle_adjustment` solves. Its plain `surfaces` are `planes` that are fitted to `landmarks`
and `marks`, except for the `patches` on them that may be objects.
"""

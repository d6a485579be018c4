"""Turn the hard masks of a video into alpha mattes at its resolution.

`video` does so frame by frame. It takes the `occluders` out of the masks, and looks up the
`backdrop` that other frames show. `alpha` then solves a `band` along the outline from the
`color_models` of both sides and a `prior`, with edge-aware `smoothing`.

Lengths are in pixels at a short side of 480, and `scale` is the actual side relative to that.
"""

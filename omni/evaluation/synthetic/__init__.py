"""Generated clips whose motion, visibility and flow are known exactly.

`clip` renders the scenes of `scenes` and follows their points, `camera_effects` adds what a camera
and a codec do to colours, `film` what moves or hides points: a rolling shutter, bars, fades.
"""

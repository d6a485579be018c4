"""The ways to locate a query in other frames, among which the setting `output.source` chooses.

Two trackers implement `omni.tracking.interface.WindowTracker`:

- `fused` is the default. It chooses `neighbors` from a `table` of the long tracks, with the
  Jacobians of `local_motion`, interpolates them at the query (`interpolation`), and fuses the
  result with the field if there is one (`fusion`).
  `anchoring` keeps the field from erasing the motion between key frames.
- `field_alone` maps the query through the canonical volume of the field.
"""

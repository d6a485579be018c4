"""The two ways to locate a query in other frames, which the setting `output.source` chooses.

`fused` refines the tracks from optical flow with `field_step`. `field_alone` reads only the field.
"""

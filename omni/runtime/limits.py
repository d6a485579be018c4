"""Limits on the files that users give to omni, so that a larger one is refused within seconds.

`docs/files.md` lists them.
"""

MAX_TABLE_BYTES = 256 << 20
"""Size of a text table."""

MAX_TABLE_ROWS = 5_000_000
"""Number of rows of a text table, including empty ones."""

MAX_TABLE_CELLS = 30_000_000
"""Number of cells of a text table, including empty ones."""

MAX_HEADER_CHARACTERS = 100_000
"""Length of a table's header together with the titles and comments above it."""

MAX_YAML_BYTES = 256 << 10
"""Size of a YAML file. PyYAML needs up to 15 seconds for a million characters."""

MAX_YAML_DEPTH = 20
"""Levels of nesting in a YAML file."""

MAX_YAML_VALUES = 50_000
"""Number of keys and values in a YAML file, where an alias counts as all that it repeats."""

MAX_YAML_DIGITS = 100
"""Length of an integer in a YAML file."""

MAX_JSON_BYTES = 256 << 20
"""Size of a JSON file."""

MAX_NAME_CHARACTERS = 100
"""Length of a track's name or group. Longer names in a keypoint file are truncated."""

MAX_EDITS = 10_000
"""Number of edits of a run, including undone ones."""

MAX_FPS = 10**15
"""Frame rate, above that of the fastest cameras."""

MAX_FRAME_PIXELS = 1 << 27
"""Area of a frame. A query grid over a larger one would not fit in memory."""

MAX_FRAME_SIDE_PX = 32_000
"""Longest processed side, also after upscaling. OpenCV cannot warp images beyond 32,766 px."""

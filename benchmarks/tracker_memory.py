"""Compute the GPU memory of one call of each named tracker, as `gpu_memory.py` does for presets.

    python benchmarks/tracker_memory.py -o benchmarks/results/tracker_memory.json

No GPU is needed. The trackers are downloaded, but the values of their weights play no part.
"""

import argparse
from pathlib import Path

import numpy as np
from gpu_memory import DEVICE, count_bytes
from record import format_markdown, write_record
from torch.fx.experimental import _config

from omni.correspondences.imported.named import NAMED_TRACKERS, NamedTracker

FRAME_SIZE = (480, 854)

CALLS = ((100, 512), (100, 128), (50, 128))
"""Numbers of frames and queries."""


def measure_call(name: str, num_frames: int, num_queries: int) -> int:
    """Return the peak bytes of a tracker, with its weights."""
    video = np.zeros((num_frames, *FRAME_SIZE, 3), np.uint8)
    # Boolean masks have no values either, so they count as selecting everything.
    with _config.patch(meta_nonzero_assume_all_nonzero=True), count_bytes() as meter:
        NamedTracker(name, DEVICE)(video, np.ones((num_queries, 3), np.float32))
    return meter.peak


def main() -> None:
    """Print the memory of each tracker and size of a call in GB."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--tracker", nargs="+", default=NAMED_TRACKERS, choices=NAMED_TRACKERS)
    parser.add_argument("-o", "--out", type=Path, help="JSON to write")
    options, rows = parser.parse_args(), []
    for frames, queries in CALLS:
        sizes = {name: measure_call(name, frames, queries) for name in options.tracker}
        gigabytes = {name: round(size / 1e9, 1) for name, size in sizes.items()}
        rows.append({"frames": frames, "queries": queries, **gigabytes})
    print(format_markdown(list(rows[0]), [list(row.values()) for row in rows]))
    if options.out:
        write_record(options.out, results=rows)


if __name__ == "__main__":
    main()

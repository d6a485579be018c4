"""The machine under a run: files that survive a crash, the lock, memory, threads, stop signals.

May import `omni.errors`. It loads neither torch nor OpenCV before a function needs them, so that
`omni --help` answers at once.
"""

from omni.system.arguments import validate_arguments
from omni.system.device import choose_device, has_idle_gpu
from omni.system.doctor import Finding, examine_machine, look
from omni.system.files import (
    check_archive,
    crc32_of,
    is_intact,
    keep_arrays,
    kept_arrays,
    make_folder,
    read_arrays,
    read_json,
    refuse_folder,
    remove,
    replacing,
    require_arrays,
    unwritable,
    write_atomic,
)
from omni.system.lock import is_locked, locked, require_lock
from omni.system.memory import available_memory, forget_pages, out_of_memory, require_memory
from omni.system.progress import Progress, in_shares, progress_bar, unwatched, watched
from omni.system.report import commit, describe_machine, read_report, reset_timing, timed
from omni.system.schema import (
    Shorthand,
    apply_settings,
    digest,
    digest_files,
    parse_yaml,
    shorten,
    to_dict,
)
from omni.system.signals import Interrupted, interruptible, stop_signals
from omni.system.stage import Stage
from omni.system.threads import (
    map_in_order,
    run_in_slices,
    single_threaded_opencv,
    slices,
    torch_threads,
)

__all__ = [
    "Finding",
    "Interrupted",
    "Progress",
    "Shorthand",
    "Stage",
    "apply_settings",
    "available_memory",
    "check_archive",
    "choose_device",
    "commit",
    "crc32_of",
    "has_idle_gpu",
    "in_shares",
    "is_intact",
    "is_locked",
    "interruptible",
    "keep_arrays",
    "kept_arrays",
    "describe_machine",
    "digest",
    "digest_files",
    "examine_machine",
    "forget_pages",
    "locked",
    "look",
    "make_folder",
    "map_in_order",
    "out_of_memory",
    "parse_yaml",
    "progress_bar",
    "read_arrays",
    "read_json",
    "read_report",
    "refuse_folder",
    "remove",
    "replacing",
    "require_arrays",
    "require_lock",
    "require_memory",
    "reset_timing",
    "run_in_slices",
    "shorten",
    "single_threaded_opencv",
    "slices",
    "stop_signals",
    "timed",
    "to_dict",
    "torch_threads",
    "unwatched",
    "unwritable",
    "validate_arguments",
    "watched",
    "write_atomic",
]

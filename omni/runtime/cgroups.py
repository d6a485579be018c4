"""The control groups with which Linux limits the memory and the processor time of a container."""

from collections.abc import Iterator
from pathlib import Path

__all__ = ["iter_cgroups", "read_system_file"]


def iter_cgroups(controller: str) -> Iterator[tuple[int, Path]]:
    """Yield the version (1 or 2) and the folder of this process's cgroup and of each ancestor.

    Args:
        controller: `memory` or `cpu`. Version 1 has a hierarchy for each.
    """
    for line in read_system_file("/proc/self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers:
            version = 2
            innermost = Path(f"/sys/fs/cgroup{path}")
        elif controller in controllers.split(","):
            version = 1
            innermost = Path(f"/sys/fs/cgroup/{controller}{path}")
        else:
            continue
        for folder in (innermost, *innermost.parents):
            yield version, folder


def read_system_file(path: Path | str) -> str:
    """Return the text of a file in `/proc` or `/sys`, or "" if this system lacks it."""
    try:
        return Path(path).read_text(encoding="utf-8", errors="replace").strip()
    except OSError:
        return ""

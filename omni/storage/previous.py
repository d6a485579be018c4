"""Keep the finished results of a run readable while a command replaces them.

No result is ever overwritten in place, so hard links in `RUN/.previous/` preserve all of them
without a copy. `RunPaths` leads readers there until the new ones are complete.
"""

import filecmp
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from omni.errors import OmniError
from omni.runtime.files import atomic_path, read_json, remove
from omni.storage.layout import RESULT_ENTRIES, RunPaths

__all__ = ["preserve_results", "release_results"]

_UNFINISHED_FILES = ".*", "*.partial.*", "*.done", "*.warm.safetensors", "lock*"


@contextmanager
def preserve_results(folder: Path, is_needed: bool) -> Iterator[None]:
    """Let readers see the results that a locked run has now, until this block succeeds.

    Args:
        folder: Run folder.
        is_needed: Whether the block replaces any. Those that an interrupted command has preserved
            stay in either case.

    Raises:
        OmniError: The folder is not writable, or the disk is full.
    """
    paths = RunPaths(folder)
    # A link may lead to files that are not the run's, and must not be copied into it.
    has_links = any((folder / name).is_symlink() for name in RESULT_ENTRIES)
    if is_needed and not (paths.has_previous or has_links):
        with atomic_path(paths.previous) as temporary:
            temporary.mkdir()
            for name in RESULT_ENTRIES:
                _link_entry(folder / name, temporary / name)
    try:
        yield
    except BaseException:
        with suppress(OSError, OmniError):
            if paths.has_previous and _is_unchanged(paths):
                _forget(paths)
        raise
    _forget(paths)


def release_results(folder: Path, num_frames: int) -> None:
    """Let readers see the new results, if these have as many finished frames as the preserved."""
    paths = RunPaths(folder)
    with suppress(TypeError, KeyError):
        if read_json(paths.previous / paths.manifest.name)["video"]["num_frames"] <= num_frames:
            _forget(paths)


def _link_entry(source: Path, target: Path) -> None:
    if source.is_dir():
        ignore = shutil.ignore_patterns(*_UNFINISHED_FILES)
        shutil.copytree(source, target, symlinks=True, ignore=ignore, copy_function=_link_file)
    elif source.is_file():
        _link_file(source, target)


def _link_file(source: Path | str, target: Path | str) -> None:
    try:
        os.link(source, target)
    except OSError:  # exFAT and some shares have no links
        shutil.copy2(source, target)


def _is_unchanged(paths: RunPaths) -> bool:
    """Return whether a command has failed before it has replaced anything."""
    if read_json(paths.manifest) != read_json(paths.previous / paths.manifest.name):
        return False
    files = (path.relative_to(paths.previous) for path in paths.previous.rglob("*.*"))
    names = {file for file in files if file.parts[0] not in (paths.store.name, paths.spans.name)}
    names |= {Path(paths.matches.name)} if paths.matches.exists() else set()
    return all(filecmp.cmp(paths.folder / name, paths.previous / name) for name in names)


def _forget(paths: RunPaths) -> None:
    if not paths.previous.is_symlink():
        remove(paths.previous / paths.manifest.name)  # this turns the readers away
    with suppress(OSError):  # on Windows, a viewer may have the arrays mapped
        remove(paths.previous)

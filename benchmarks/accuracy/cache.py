"""Keep the cached runs in step with the source code.

    RUN/sources.json     hash of the source code that computed each of STAGES
    RUN/original.json    identity of the run that this one was copied from

omni keeps a result until its stage gets a new version, which an edit in progress does not have.
Here, any edit discards all stages except those that the developer asks to reuse.
"""

import json
import logging
import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Literal

from benchmarks.record import REPO
from omni.errors import OmniError
from omni.runtime.files import atomic_path, make_folder, read_json, remove, write_atomic
from omni.runtime.hashing import digest, digest_files
from omni.storage.layout import RunPaths
from omni.storage.lock import lock_run
from omni.storage.report import reset_timing

__all__ = ["Reuse", "copy_run", "discard_outdated", "hash_sources", "read_hashes", "watch_sources"]

log = logging.getLogger("omni.accuracy")

Reuse = Literal["none", "preprocess", "fit"]

STAGES = "preprocess", "fit", "predict"
"""The parts of a run, in order. "fit" includes the long tracks."""

SOURCE_FOLDERS = "omni", "preprocess", "configs"
HASHES_FILE = "sources.json"
ORIGINAL_FILE = "original.json"
UNKNOWN = "unknown"


def hash_sources() -> str:
    """Hash the names and contents of the package's files: code, learned files and presets."""
    names = sorted(
        path.relative_to(REPO).as_posix()
        for folder in SOURCE_FOLDERS
        for path in (REPO / folder).rglob("*")
        if path.is_file()
    )
    # Python, Numba and editors write such files without any change to the source.
    names = [name for name in names if "/__pycache__/" not in name and "/." not in name]
    # `rglob` enters the links of scripts/link_packages.py where they are Windows junctions.
    names = [name for name in names if not name.startswith(("omni/preprocess/", "omni/configs/"))]
    return digest(names, digest_files(*(REPO / name for name in names)))


def read_hashes(run: Path) -> dict[str, str]:
    """Return the hash of the source code behind each stage of a run, which may be UNKNOWN."""
    saved = read_json(run / HASHES_FILE) or {}
    return {stage: saved.get(stage, UNKNOWN) for stage in STAGES}


def _write_hashes(run: Path, hashes: dict[str, str]) -> None:
    write_atomic(run / HASHES_FILE, json.dumps(hashes).encode())


def discard_outdated(run: Path, code: str, reuse: Reuse) -> bool:
    """Discard the stages after `reuse`, unless the current code computed all of them.

    Args:
        run: Run folder, which is created if necessary.
        code: Result of `hash_sources`.
        reuse: Last stage to keep even if other code computed it.

    Returns:
        Whether the run was outdated or new.

    Raises:
        OmniError: The run is locked or not writable.
    """
    paths = RunPaths(run)
    with lock_run(run):
        if reuse == "none" or not paths.is_run:
            stages = STAGES
        elif reuse == "preprocess" or not paths.long_tracks.exists():
            stages = "fit", "predict"
        else:
            stages = ("predict",)
        hashes = read_hashes(run)
        if all(hashes[stage] == code for stage in stages):
            return False
        if paths.is_run:
            log.info("the source code has changed: repeating %s in %s", ", ".join(stages), run)
        _remove_stages(paths, stages)
        _write_hashes(run, hashes | dict.fromkeys(stages, code))
    return True


def _remove_stages(paths: RunPaths, stages: Sequence[str]) -> None:
    # Tracking caches its intermediate results in the store.
    outdated = {paths.predictions, *paths.store.glob("*.npz")}
    if "fit" in stages:
        outdated |= {paths.long_tracks, paths.warm_start, paths.checkpoint, paths.windows}
        reset_timing(paths.folder, "long_tracks")
        reset_timing(paths.folder, "fit")
    if "preprocess" in stages:
        outdated = set(paths.folder.iterdir())
        outdated -= {*paths.folder.glob(f"{paths.lock.name}*"), paths.folder / ORIGINAL_FILE}
    for path in outdated:
        remove(path)


@contextmanager
def watch_sources(runs: Sequence[Path], code: str) -> Iterator[None]:
    """Distrust what the block computes in `runs` if the sources no longer have the hash `code`.

    Workers import the code when they need it, so an edit leaves results of either version.

    Raises:
        OmniError: The source code has changed.
    """
    try:
        yield
    finally:
        has_changed = hash_sources() != code
        if has_changed:
            for run in runs:
                reused = {stage: old for stage, old in read_hashes(run).items() if old != code}
                _write_hashes(run, reused)
    if has_changed:
        raise OmniError(f"the source code in {REPO} changed during the check: run it again")


def copy_run(original: Path, run: Path) -> None:
    """Start a run as a copy, so that it computes only the stages whose settings differ.

    An existing run is kept, unless other code or another video has since changed the original.
    """
    source, version = RunPaths(original), _identify_run(original)
    if version in (_identify_run(run), read_json(run / ORIGINAL_FILE)):
        return

    def copy_file(path: str, copy: str) -> None:
        # Finished arrays are large, and are never changed in place.
        if path.endswith(".npy") and not path.endswith(".partial.npy"):
            with suppress(OSError):
                return os.link(path, copy)
        shutil.copyfile(path, copy)

    remove(run)
    make_folder(run.parent)
    with atomic_path(run) as temporary:
        ignore = shutil.ignore_patterns(source.lock.name, source.log.name)
        shutil.copytree(original, temporary, copy_function=copy_file, ignore=ignore)
        write_atomic(temporary / ORIGINAL_FILE, json.dumps(version).encode())


def _identify_run(run: Path) -> list[object]:
    """Return the identity of a run's video, and the hashes of the code behind its stages."""
    manifest, hashes = read_json(RunPaths(run).manifest) or {}, read_hashes(run)
    return [manifest.get("source"), hashes["preprocess"], hashes["fit"]]

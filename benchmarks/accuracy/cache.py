"""Keep the cached runs in step with the source code, and share their stages.

omni keeps a result until its stage gets a new version, which an edit in progress does not have.
Here, `RUN/sources.json` holds the hash of the source code that computed each of STAGES, and any
edit discards all stages except those that the developer asks to reuse.
"""

import json
import os
import shutil
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Literal

from omni.runtime.files import atomic_path, make_folder, read_json, remove, write_atomic
from omni.runtime.hashing import digest, digest_files
from omni.storage.layout import RunPaths
from omni.storage.lock import lock_run
from omni.storage.report import reset_timing

__all__ = [
    "SOURCE_FOLDERS",
    "STAGES",
    "Reuse",
    "copy_run",
    "discard_outdated",
    "distrust",
    "hash_sources",
    "list_reused",
    "read_hashes",
]

Reuse = Literal["none", "preprocess", "fit"]

STAGES = "preprocess", "fit", "predict"
"""The parts of a run, in order. "fit" includes the long tracks."""

SOURCE_FOLDERS = "omni", "preprocess", "configs"
HASHES_FILE = "sources.json"
UNKNOWN = "unknown"


def hash_sources(checkout: Path) -> str:
    """Hash the names and contents of the package's files: code, learned files and presets."""
    names = sorted(
        path.relative_to(checkout).as_posix()
        for folder in SOURCE_FOLDERS
        for path in (checkout / folder).rglob("*")
        if path.is_file()
    )
    # Python, Numba and editors write such files without any change to the source.
    names = [name for name in names if "/__pycache__/" not in name and "/." not in name]
    # `rglob` enters the links of scripts/link_packages.py where they are Windows junctions.
    names = [name for name in names if not name.startswith(("omni/preprocess/", "omni/configs/"))]
    return digest(names, digest_files(*(checkout / name for name in names)))


def list_reused(reuse: Reuse) -> Sequence[str]:
    """Return the stages up to `reuse`."""
    return () if reuse == "none" else STAGES[: STAGES.index(reuse) + 1]


def read_hashes(run: Path) -> dict[str, str]:
    """Return the hash of the source code behind each stage of a run, which may be UNKNOWN."""
    saved = read_json(run / HASHES_FILE) or {}
    return {stage: saved.get(stage, UNKNOWN) for stage in STAGES}


def _write_hashes(run: Path, hashes: dict[str, str]) -> None:
    write_atomic(run / HASHES_FILE, json.dumps(hashes).encode())


def discard_outdated(run: Path, code: str, reuse: Reuse) -> None:
    """Discard the stages after `reuse`, unless the current code computed all of them.

    Args:
        run: Run folder, which is created if necessary.
        code: Result of `hash_sources`.
        reuse: Last stage to keep even if other code computed it.

    Raises:
        OmniError: The run is locked or not writable.
    """
    paths = RunPaths(run)
    with lock_run(run):
        if not paths.is_run:
            reuse = "none"
        elif reuse == "fit" and not paths.long_tracks.exists():
            reuse = "preprocess"
        stages = STAGES[len(list_reused(reuse)) :]
        hashes = read_hashes(run)
        if any(hashes[stage] != code for stage in stages):
            _remove_stages(paths, stages)
            _write_hashes(run, hashes | dict.fromkeys(stages, code))


def _remove_stages(paths: RunPaths, stages: Sequence[str]) -> None:
    # Tracking caches its intermediate results in the store.
    outdated = {paths.predictions, *paths.store.glob("*.npz")}
    if "fit" in stages:
        outdated |= {paths.long_tracks, paths.warm_start, paths.checkpoint, paths.windows}
        reset_timing(paths.folder, "long_tracks")
        reset_timing(paths.folder, "fit")
    if "preprocess" in stages:
        outdated = set(paths.folder.iterdir()) - set(paths.folder.glob(f"{paths.lock.name}*"))
    for path in outdated:
        remove(path)


def distrust(run: Path, code: str) -> None:
    """Mark the stages of `code` as unknown, because it was edited while they were computed."""
    _write_hashes(run, {stage: old for stage, old in read_hashes(run).items() if old != code})


def copy_run(original: Path, run: Path) -> None:
    """Replace a run by a copy of another, so that it computes only the stages that differ."""

    def copy_file(path: str, copy: str) -> None:
        # Finished arrays are large, and are never changed in place.
        if path.endswith(".npy") and not path.endswith(".partial.npy"):
            with suppress(OSError):
                return os.link(path, copy)
        shutil.copyfile(path, copy)

    source = RunPaths(original)
    remove(run)
    make_folder(run.parent)
    with atomic_path(run) as temporary:
        ignore = shutil.ignore_patterns(source.lock.name, source.log.name)
        shutil.copytree(original, temporary, copy_function=copy_file, ignore=ignore)

"""Refuse outputs that would damage an input, before any work starts.

Two paths are the same if they share an inode, or if they resolve to names that differ only in case
or Unicode normalization. This holds on every file system, so commands behave alike on all of them.
"""

import os
import unicodedata
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from omni.config import load_config, to_yaml
from omni.errors import OmniError
from omni.io.images.listing import IMAGE_SUFFIXES, list_files, select_images
from omni.io.images.numbering import compile_pattern, format_frame_path
from omni.io.video.relocation import find_input, has_fingerprint
from omni.runtime.files import read_json
from omni.storage.layout import FILE_OPTIONS, RUN_ENTRIES, RunPaths
from omni.storage.manifest import read_source_record
from omni.storage.report import read_report

__all__ = ["ProtectedInputs"]

_RELATIVE_PATHS = RunPaths(Path())
"""Paths of a run's files, relative to its folder."""

_SIGNATURE_KEYS = {
    _RELATIVE_PATHS.manifest: {"format_version", "stages"},
    _RELATIVE_PATHS.outcome: {"key", "token", "state"},
}
"""JSON files that identify a run folder, and the keys that they hold."""

_Identity = str | tuple[int, int]


class ProtectedInputs:
    """The inputs of a command, against which it checks its outputs.

    Args:
        *inputs: Files, image folders and patterns. Other values (None, arrays) are skipped.
        run: Run folder, which need not exist. Its internal files and the files that it was made
            from are protected too.
    """

    def __init__(self, *inputs: object, run: Path | None = None):
        self._paths = _select_paths(inputs)
        self._run = run

    def check_output(self, out: Path | str) -> None:
        """Check a file, or a pattern of files, that is about to be written.

        Raises:
            OmniError: It would replace an input or an internal file of any run, or add images to an
                input sequence.
        """
        out = Path(out)
        runs = [path.parent for path in self._paths if _is_run_entry(path)]
        runs += [self._run] if self._run else []
        inputs = [*self._paths, *(path for run in runs for path in _find_run_inputs(run, out))]
        files = _index(file for path in inputs for file in (path, *_list_files(path)))
        internal = _index(run / name for run in runs for name in RUN_ENTRIES)
        targets = [out, *_match_files(out)]
        for target in targets:
            if conflicting := _look_up(target, files):
                raise _conflict(out, f"would overwrite the input {conflicting}")
        for location in _include_parents(targets):
            if _look_up(location, internal) or _is_run_entry(location):
                raise _conflict(out, f"would modify {location}, which is internal to a run")
            if location.is_file() and (conflicting := _look_up(location, files)):
                raise _conflict(out, f"would overwrite the input {conflicting}")
        for path in inputs:
            if _joins_sequence(out, path):
                raise _conflict(out, f"would add images to the input {path}")

    def check_folders(self, folders: Sequence[Path], entries: Collection[str]) -> None:
        """Check output folders in which the named files and subfolders are replaced.

        Raises:
            OmniError: A folder is an input or is internal to a run, or an entry holds an input.
        """
        files = [file for path in self._paths for file in (path, *_list_files(path))]
        inputs = _index(files)
        occupied = _index(_include_parents(files))
        for folder in folders:
            if conflicting := _look_up(folder, inputs):
                raise _conflict(folder, f"would modify the input {conflicting}")
            for location in filter(_is_run_entry, _include_parents([folder])):
                raise _conflict(folder, f"would modify {location}, which is internal to a run")
            for name in entries:
                if _look_up(folder / name, occupied):
                    raise OmniError(
                        f"{folder / name} holds an input, but omni writes its own {name} there: "
                        "move the input, or choose another folder with -o"
                    )

    def check_run_folders(self, *folders: Path) -> None:
        """Check folders in which runs are about to be created or resumed.

        Raises:
            OmniError: A folder conflicts with an input, or a new run would replace unrelated files.
        """
        self.check_folders(folders, RUN_ENTRIES)
        for folder in folders:
            if _is_run(folder):
                continue
            # These are written before anything that identifies the folder as a run.
            paths = RunPaths(folder)
            early = [paths.lock, paths.lock_owner, paths.soft_lock, paths.log, paths.selection]
            early += [paths.report] if read_report(folder).get("stages") else []
            for path in _list_folder(folder):
                reserved = _fold(path.name) in RUN_ENTRIES and path not in early
                if reserved and (path.is_file() or _list_folder(path)):
                    raise _conflict(folder, f"would overwrite {path}, which is not part of a run")


def _conflict(out: Path, problem: str) -> OmniError:
    return OmniError(f"writing to {out} {problem}: choose another output with -o")


def _find_run_inputs(run: Path, out: Path) -> Iterator[Path]:
    """Yield the existing video, the other input files and the weights of a run."""
    video = read_source_record(run).get("path")
    options = _read_mapping(RunPaths(run).request).get("options")
    given = map(options.get, FILE_OPTIONS) if isinstance(options, dict) else ()
    for path in _select_paths([video, *given]):
        if path == Path("masks"):  # the viewer must be able to save its masks again
            continue
        # These differ if the run is reached through a symbolic link, or has moved.
        locations = [run / path, Path(os.path.abspath(run / path)), find_input(path, run)]
        if path in _select_paths([video]) and not any(map(_list_files, locations)):
            yield from _find_moved_video(run, path.name, out)
        yield from filter(_list_files, locations)
    with suppress(OmniError):
        config = load_config(str(RunPaths(run).config))
        yield from _select_paths([config.flow.weights, config.descriptors.weights])


def _find_moved_video(run: Path, name: str, out: Path) -> Iterator[Path]:
    """Yield the videos and sequences at `out` that have the fingerprint of a run's video."""
    record = read_source_record(run)
    candidates = [file for file in _match_files(out) if _fold(file.name) == _fold(out.name)]
    candidates += [out, out / name]
    candidates += [_resolve(out).parent, out.with_name(name)] if _is_image(out) else []
    for path in filter(_list_files, dict.fromkeys(map(_resolve, candidates))):
        if has_fingerprint(path, run, record):
            yield path


def _is_run(folder: Path) -> bool:
    """Return whether a folder holds a run, even a damaged or barely started one."""
    if any(keys <= _read_mapping(folder / name).keys() for name, keys in _SIGNATURE_KEYS.items()):
        return True
    with suppress(OmniError, OSError):
        settings = RunPaths(folder).config
        if to_yaml(load_config(str(settings))) == settings.read_text(encoding="utf-8"):
            return True
    return any(
        os.path.isfile(RunPaths(folder).store / name) for name in ("evidence.npy", "frames.done")
    )


def _is_run_entry(path: Path) -> bool:
    return _fold(path.name) in RUN_ENTRIES and _is_run(path.parent)


def _joins_sequence(out: Path, sequence: Path) -> bool:
    """Return whether an output would be read as part of an input folder or pattern."""
    folder = _identify(out.parent)
    if sequence.is_dir():
        is_frames = not _is_run(sequence) and bool(_list_files(sequence))
        return is_frames and _is_image(out) and bool(folder & _identify(sequence))
    if not out.name or sequence.exists() or not folder & _identify(sequence.parent):
        return False
    pattern = compile_pattern(_fold(sequence.name))
    return any(pattern.fullmatch(_fold(format_frame_path(out, n).name)) for n in (0, 10**9))


def _list_files(path: Path) -> list[Path]:
    """List the existing files of an input file, image folder or pattern."""
    if path.is_dir():
        with suppress(OmniError):
            return select_images(list_files(path))
        return []
    return [path] if path.exists() else _match_files(path)


def _match_files(path: Path) -> list[Path]:
    pattern = compile_pattern(_fold(path.name))
    siblings = _list_folder(_resolve(path.parent))
    return [file for file in siblings if pattern.fullmatch(_fold(file.name))]


def _list_folder(folder: Path) -> list[Path]:
    try:
        return sorted(folder.iterdir())
    except OSError:
        return []


def _is_image(path: Path) -> bool:
    return path.suffix.lower() in IMAGE_SUFFIXES and not path.name.startswith(".")


def _include_parents(paths: Iterable[Path]) -> list[Path]:
    """List paths and all folders above them, both with and without following links."""
    forms = (form for path in paths for form in (Path(os.path.abspath(path)), _resolve(path)))
    return list(dict.fromkeys(location for form in forms for location in (form, *form.parents)))


def _identify(path: Path) -> set[_Identity]:
    """Return a path's normalized name and inode. Paths to the same file share at least one."""
    resolved = _resolve(path)
    keys: set[_Identity] = {_fold(str(resolved))}
    with suppress(OSError):
        status = resolved.stat()
        if status.st_ino:  # some network drives report 0 for every file
            keys.add((status.st_dev, status.st_ino))
    return keys


def _index(paths: Iterable[Path]) -> dict[_Identity, Path]:
    """Map every identity key of the paths to its path."""
    return {key: path for path in dict.fromkeys(paths) for key in _identify(path)}


def _look_up(path: Path, index: Mapping[_Identity, Path]) -> Path | None:
    """Return the indexed path that refers to the same file as `path`, if any."""
    return next((index[key] for key in _identify(path) if key in index), None)


def _resolve(path: Path) -> Path:
    return Path(os.path.realpath(path))  # Path.resolve raises on a loop of links


def _fold(name: str) -> str:
    """Normalize the case and Unicode form of a name."""
    return unicodedata.normalize("NFC", name).casefold()


def _select_paths(values: Iterable[object]) -> list[Path]:
    """Convert the values that are valid paths, and skip all others."""
    names = (os.fspath(value) for value in values if isinstance(value, str | os.PathLike))
    return [Path(name) for name in names if name and "\0" not in name]


def _read_mapping(path: Path) -> dict:
    content = read_json(path)
    return content if isinstance(content, dict) else {}

"""The one rule for the options of a second command on the same run.

A run remembers every option that determines a result, and reuses it until a command replaces it
or resets it. One line says what is reused and what is dropped. An option is remembered together
with those that qualify it, as `--grid` does `--dense`. Where a command runs is not remembered.

The settings are kept in `config.yaml`, and all else in `omni.storage.options`.
"""

import logging
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np

from omni.config import Config, load_config, preset_for, presets
from omni.config.merging import flatten_settings
from omni.correspondences.imported.conversion import Layout
from omni.errors import OmniError
from omni.geometry.timeline import Timeline
from omni.io.mask_arrays import MaskSource
from omni.io.tracks.queries import Queries
from omni.pipeline.inputs import Inputs
from omni.pipeline.stages.matches import OtherTracker
from omni.preprocess.objects.clicks import Click, Objects
from omni.runtime.files import find_recorded
from omni.storage.layout import RunPaths
from omni.storage.options import DensePixels, InputFile, SavedOptions
from omni.storage.settings import resolve_settings
from omni.storage.store import Store

__all__ = ["Memory", "Options"]

log = logging.getLogger(__name__)

_VIDEO_SETTINGS = {
    "frames": ("frames", "start", "stop", "stride"),
    "region": ("region",),
    "colorspace": ("colorspace",),
    "fps": ("fps",),
}
"""Settings of the section `data` that describe the video, and thus outlast a change of preset."""

_GROUPS = {
    **{name: name for name in ("config", *_VIDEO_SETTINGS, "masks", "queries", "matches", "dense")},
    **{"set": "config", "object": "masks", "objects": "masks", "points": "queries"},
    **{"tracker": "matches"},
    **{"previews": "previews", "no-previews": "previews"},
}
"""For each name that can be reset, the group of options that replace each other."""

_PLAIN_GROUPS = {"dense", "previews"}
"""Groups whose value is saved as it is."""


@dataclass(frozen=True)
class Options:
    """Arguments of `omni.optimize`, which are not given if they have these defaults."""

    config: Config | str | None = None
    overrides: Sequence[str] = ()
    masks: MaskSource = None
    objects: Objects = ()
    queries: Queries = None
    other: OtherTracker = OtherTracker()
    dense: DensePixels | None = None
    reset: Sequence[str] = ()
    previews: bool | None = None

    def resets(self, group: str) -> bool:
        """Return whether `reset` includes a group of options, by any of its names."""
        return "all" in self.reset or group in map(_GROUPS.get, self.reset)


class Memory:
    """Completes the options of a command from those of its run, and logs which it reuses.

    Args:
        folder: Run folder, which need not exist.
        given: Options of the command.
        groups: Those of masks, queries, matches, dense and previews that the command takes.

    Attributes:
        config: Settings of the command.

    Raises:
        OmniError: The settings are invalid, or an option cannot be reset by this command.
    """

    def __init__(self, folder: Path, given: Options, groups: Collection[str]):
        self._folder, self._given, self._saved = folder, given, SavedOptions.read(folder)
        known = [*groups, "config", *_VIDEO_SETTINGS]
        for name in set(given.reset) - {"all"}:
            if _GROUPS.get(name) not in known:
                names = ", ".join(key for key, group in _GROUPS.items() if group in known)
                raise OmniError(f"cannot reset {name!r:.40} with this command: use all, {names}")
        reset = set(filter(given.resets, known))
        is_given = {
            "masks": given.masks is not None or given.objects,
            "queries": given.queries is not None,
            "matches": given.other.matches is not None or given.other.tracker,
            "dense": given.dense,
            "previews": given.previews is not None,
        }
        self._reset = {group for group in reset if not is_given.get(group)}
        self._replaced = {group for group in groups if is_given[group] or group in reset}
        self._reused = [group for group in groups if group not in self._replaced]
        self.config, reused, dropped = self._recall_settings()
        texts = self._format_saved()
        reused += [texts[group] for group in self._reused]
        dropped += [texts[group] for group in groups if group in self._reset]
        if given.dense and _format_dense(given.dense) != texts["dense"]:
            dropped.append(texts["dense"])
        parts = {"reusing {} (undo with --reset NAME or all)": reused, "dropping {}": dropped}
        if said := [form.format(" ".join(filter(None, v))) for form, v in parts.items() if any(v)]:
            log.info("options of %s: %s", folder, "; ".join(said))

    def recall(self, timeline: Timeline, has_video: bool) -> Options:
        """Return the given options with the remembered ones, for the frames of this command.

        Raises:
            OmniError: A remembered point or object lies in a frame that is no longer selected, or
                remembered masks are gone.
        """
        saved, folder, changes = self._saved, self._folder, dict[str, Any]()
        if "masks" in self._reset:
            changes["masks"] = "none"
        elif "masks" in self._reused and has_video:  # without a file, the stored masks apply
            changes["masks"] = saved.masks and saved.masks.find(folder)
            if saved.masks and not changes["masks"]:
                self._check_stored_masks(find_recorded(saved.masks.path, folder))
            changes["objects"] = _to_indices(saved.objects, timeline, "object")
        if "queries" in self._reused and saved.queries and saved.queries.has_changed(folder):
            changes["queries"] = saved.queries.find(folder)
        elif "queries" in self._reused and saved.points:
            option = "queries" if saved.queries else "points"
            changes["queries"] = np.array(_to_indices(saved.points, timeline, option), np.float32)
        elif isinstance(self._given.queries, Path | str) and str(self._given.queries) == "none":
            changes["queries"] = None
        if "matches" in self._reset:
            changes["other"] = replace(self._given.other, matches="none")
        elif "matches" in self._reused and saved.matches and saved.matches.has_changed(folder):
            changes["other"] = OtherTracker(saved.matches.find(folder), None, Layout(*saved.layout))
        changes["previews"] = self._given.previews is not False
        changes |= {name: getattr(saved, name) for name in _PLAIN_GROUPS & set(self._reused)}
        options = replace(self._given, **changes)
        values = options.masks, options.queries, options.other.matches
        for file, value in zip((saved.masks, saved.queries, saved.matches), values, strict=True):
            now = InputFile.describe(value, folder)
            if file and now and file.find(folder) == now.find(folder) and file.has_changed(folder):
                log.warning("%s has changed on disk: using the new content", value)
        return options

    def update(self, options: Options, inputs: Inputs) -> Inputs:
        """Return the inputs that were opened for a result of `recall`, with what to remember.

        Imported tracks are left to `import_matches`, which may still refuse them.

        Raises:
            OmniError: A remembered mask lies in a frame that is no longer selected.
        """
        saved, timeline, points = self._saved.model_copy(), inputs.timeline, inputs.points
        if "masks" in self._replaced:
            saved.mask_position = None
        is_file = isinstance(options.masks, Path | str) and Path(options.masks).is_file()
        if is_file and inputs.masks and len(inputs.masks) == 1:
            ((index, mask),) = inputs.masks.items()
            if saved.mask_position is not None:
                index = int(_to_indices([[saved.mask_position]], timeline, "masks")[0][0])
            inputs = replace(inputs, masks={index: mask})
            saved.mask_position = float(timeline.positions[index])
        if "masks" in self._replaced or options.masks is not None:
            saved.masks = InputFile.describe(options.masks, self._folder)
            clicks = [[click.frame, *click.yx] for click in map(Click.parse, options.objects)]
            saved.objects = _map_times(clicks, timeline.times, timeline.positions)
        if "queries" in self._replaced or isinstance(options.queries, Path):
            saved.queries = InputFile.describe(options.queries, self._folder)
            rows = [] if points is None else points.reshape(-1, 3).tolist()
            saved.points = _map_times(rows, timeline.times, timeline.positions)
        for name in self._replaced & _PLAIN_GROUPS:
            setattr(saved, name, getattr(options, name))
        return replace(inputs, options=saved)

    def _check_stored_masks(self, missing: Path) -> None:
        """Raise `OmniError` unless the masks in the store can stand in for a missing file."""
        stored = replace(resolve_settings(self._folder).data, fps=self.config.data.fps)
        if stored != self.config.data or not Store(self._folder).has("masks"):
            raise OmniError(
                f"the masks {missing} no longer exist, but these frames need them: give their new "
                "path with --masks, or add --reset masks"
            )

    def _recall_settings(self) -> tuple[Config, list[str], list[str]]:
        """Return the settings, and as options those that are reused and those that are dropped."""
        base, overrides = self._given.config, self._given.overrides
        if base is None and "config" in self._reset:
            base = preset_for(overrides)
        config = resolve_settings(self._folder, base, overrides)
        try:
            old = load_config(str(RunPaths(self._folder).config))
        except OmniError:  # a new run, or one whose damaged settings are being replaced
            return config, [], []
        explicit, defaults = {text.partition("=")[0].strip() for text in overrides}, Config().data
        reused, dropped, data = list[str](), list[str](), dict[str, Any]()
        for group, names in _VIDEO_SETTINGS.items():
            for name in (name for name in names if f"data.{name}" not in explicit):
                value, new, default = (getattr(v, name) for v in (old.data, config.data, defaults))
                if value == default or (base is not None and new != default):
                    continue
                text = (
                    f"--{name} {value}" if isinstance(value, str) else f"--set data.{name}={value}"
                )
                drops = (
                    group in self._reset or f"data.{group}" in explicit or isinstance(base, Config)
                )
                data[name] = default if drops else value
                (dropped if drops else reused).append(text)
        preset, changes = _compare_with_presets(old)
        reused += [f"--config {preset}"] * (base is None)
        for key, value in flatten_settings(config).items():
            if key in changes.keys() - explicit and (base is None or value != changes[key]):
                (reused if base is None else dropped).append(f"--set {key}={changes[key]}")
        return replace(config, data=replace(config.data, **data)), reused, dropped

    def _format_saved(self) -> dict[str, str]:
        """Format each group of saved options as on the command line; empty if it has none."""
        saved, texts = self._saved, dict[str, str]()
        texts["masks"] = f"--object ({len(saved.objects)})" * bool(saved.objects)
        texts["queries"] = f"--points ({len(saved.points)})" * bool(saved.points)
        texts["matches"] = f"--tracker {saved.tracker}" if saved.tracker else "--matches"
        for name in texts:
            if file := getattr(saved, name):
                texts[name] = f"--{name} {Path(file.path).name}"
        texts["matches"] *= RunPaths(self._folder).matches.is_file()
        texts["previews"] = "--no-previews" * (not saved.previews)
        return texts | {"dense": _format_dense(saved.dense) if saved.dense else ""}


def _format_dense(pixels: DensePixels) -> str:
    words = ["--dense", *["--frame"] * bool(pixels.frame), *map(str, pixels.frame)]
    words += [f"--{name} {value}" for name, value in vars(pixels).items() if type(value) is int]
    return " ".join(words + ["--all-arrays"] * pixels.all_arrays)


def _compare_with_presets(config: Config) -> tuple[str, dict[str, Any]]:
    """Return the nearest preset and the settings that differ from it, except those of the video."""
    skipped = {f"data.{name}" for names in _VIDEO_SETTINGS.values() for name in names}
    values = {key: value for key, value in flatten_settings(config).items() if key not in skipped}
    others = {name: flatten_settings(load_config(name)) for name in presets()}
    changes = {name: {k: v for k, v in values.items() if v != others[name][k]} for name in others}
    return min(changes.items(), key=lambda item: len(item[1]))


def _map_times(rows: list[list[float]], old: np.ndarray, new: np.ndarray) -> list[list[float]]:
    """Convert the first value of each row from one numbering (T,) of the frames to another."""
    times = np.interp([row[0] for row in rows], old, new, np.nan, np.nan).tolist()
    return [[t, *row[1:]] for t, row in zip(times, rows, strict=True)]


def _to_indices(rows: list[list[float]], timeline: Timeline, option: str) -> list[list[float]]:
    rows = _map_times(rows, timeline.positions, timeline.times)
    if any(np.isnan(t) or (option in ("object", "masks") and t % 1) for t, *_ in rows):
        raise OmniError(
            f"the run remembers --{option} outside the frames {timeline.describe()}: give "
            f"--{option} again, or --reset {option}"
        )
    return rows

"""A run's `request.json`: its request as given, and the choices that were made automatically.

Paths are relative to the run, so that a project can move. The file is untrusted.
"""

import json
import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from typing import Any, Literal, get_type_hints

import numpy as np
from pydantic import BaseModel, ValidationError

from omni.config import Config, presets
from omni.correspondences.imported.conversion import Matches
from omni.correspondences.imported.external_tracker import TrackerFunction
from omni.errors import OmniError
from omni.io.mask_arrays import MaskSource
from omni.io.tracks.queries import Queries
from omni.io.video.relocation import find_input
from omni.pipeline.request import OPTIONS, Request, parse_key
from omni.preprocess.objects.clicks import Objects
from omni.runtime.arguments import convert_argument
from omni.runtime.files import read_json, record_path, write_atomic
from omni.storage.layout import FILE_OPTIONS, RunPaths

__all__ = ["IN_MEMORY", "SavedRequest", "convert_options", "read_request", "write_request"]

IN_MEMORY = "(given in Python)"
"""Stands for a value that has no file, such as an array of masks or a function."""

_FILE_SETTINGS = "flow.weights", "descriptors.weights"


@dataclass(frozen=True)
class SavedRequest:
    """Everything that another machine needs to continue a run.

    Attributes:
        video: Video file, folder of frames or pattern.
        request: The options.
        preset: Preset that was chosen for the device, if the request has no `config`.
        flow_provider: What `flow.provider=auto` was taken to mean, if that is the setting.
            `fallback` is DIS in place of a RAFT whose weights were unavailable.
    """

    video: Path
    request: Request
    preset: str = ""
    flow_provider: str = ""


class _Schema(BaseModel):
    video: str
    options: dict[str, Any]
    preset: Literal["", "cpu", "default"]
    flow_provider: Literal["", "dis", "raft", "fallback"]


def read_request(folder: Path) -> SavedRequest | None:
    """Read the request of a run, with absolute paths. Return None if it is missing or damaged."""
    try:
        saved = _Schema.model_validate(read_json(RunPaths(folder).request))
        options = convert_options(saved.options)
    except ValidationError, OmniError:
        return None
    options = _map_paths(options, lambda path: str(find_input(path, folder)))
    video = find_input(saved.video, folder)
    return SavedRequest(video, Request(**options), saved.preset, saved.flow_provider)


def write_request(folder: Path, saved: SavedRequest) -> None:
    """Replace the request of a run; raise `OmniError` if the file cannot be written."""
    options = _map_paths(saved.request.given, partial(record_path, folder=folder))
    for name, value in options.items():
        if name == "queries" and isinstance(value, np.ndarray):
            options[name] = value.tolist()
        elif name in (*FILE_OPTIONS, "tracker") and not isinstance(value, str):
            options[name] = IN_MEMORY
    content = {
        "video": record_path(saved.video, folder),
        "options": options,
        "preset": saved.preset,
        "flow_provider": saved.flow_provider,
    }
    write_atomic(RunPaths(folder).request, json.dumps(content, indent=1).encode())


def convert_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Convert values from Python or JSON to the types of `Request`, and drop the empty ones.

    Raises:
        OmniError: A name is unknown, or a value has the wrong type.
    """
    converted = {}
    for name, value in options.items():
        if name not in OPTIONS["optimize"]:
            raise OmniError(f"unknown option {name!r:.80}: see `omni.Request`")
        if name == "queries" and isinstance(value, list) and not value:
            value = np.empty((0, 3))  # no points, rather than the grid
        is_empty = value is None or (isinstance(value, str | tuple | list) and not value)
        if not is_empty:
            converted[name] = convert_argument(name, value, _resolve_types()[name])
    return converted


@cache
def _resolve_types() -> dict[str, Any]:
    """Return the Python type of each option, whose module cannot import all of them."""
    names = {
        "Config": Config,
        "MaskSource": MaskSource,
        "Matches": Matches,
        "Objects": Objects,
        "Queries": Queries,
        "TrackerFunction": TrackerFunction,
    }
    return get_type_hints(Request, localns=names)


def _map_paths(options: Mapping[str, Any], convert: Callable[[Path], str]) -> dict[str, Any]:
    """Apply a function to every path in some options."""
    mapped = dict(options)
    for name in FILE_OPTIONS:
        value = options.get(name)
        if isinstance(value, str | os.PathLike):
            is_name = value == IN_MEMORY or (name == "config" and value in presets())
            mapped[name] = value if is_name else convert(Path(value))
    if "overrides" in options:
        mapped["overrides"] = tuple(_map_setting(text, convert) for text in options["overrides"])
    return mapped


def _map_setting(override: str, convert: Callable[[Path], str]) -> str:
    key = parse_key(override)
    value = override.partition("=")[2].strip(" '\"")
    return f"{key}={convert(Path(value))}" if key in _FILE_SETTINGS and value else override

"""The steps by which a span becomes a part of its run: it is packed, joined and published."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from omni.runtime.files import describe_file
from omni.storage.joining import Spans
from omni.storage.manifest import FORMAT_VERSION, describe_spans, read_source_record
from omni.storage.packing import PAIR_STAGES, write_items
from omni.storage.stage import LABELS
from omni.storage.store import Store

__all__ = ["join_spans", "pack_store", "publish_spans"]

_KEPT_ENTRIES = "source", "planned", "unavailable", "first_mask"
"""Entries of a long video's manifest that do not change as its spans are finished."""


def pack_store(store: Store) -> None:
    """Compress the finished arrays, also those of the cutouts; raise `OmniError` on failure."""
    for name, record in store.manifest["stages"].items():
        if name == "cutouts":
            for folder in store.file(name).glob("[0-9a-f]*"):
                pack_store(Store(folder))
        elif "shape" not in record:
            _pack_stage(store, name, record)
    store.remove_replaced()


def _pack_stage(store: Store, name: str, record: dict[str, Any]) -> None:
    array = store.read_array(name)
    path = store.packed.locate(name, record["key"])
    write_items(path, store.read_pair_maps(name) if name in PAIR_STAGES else array)
    attached = {file: check for file, check in record["files"].items() if ".npy" not in file}
    files = {path.name: describe_file(path), **attached}
    layout = {"shape": list(array.shape), "dtype": array.dtype.name}
    store.record_stage(name, record["key"], files, record["meta"], **layout)


def join_spans(run: Path, spans: Sequence[range], video: dict[str, Any]) -> Store:
    """Open the first spans of a run as a video, given the manifest's entry of all its frames."""
    known = {"stages": {}, "source": read_source_record(run)}
    return Store(run, known | describe_spans(spans, video))


def publish_spans(store: Store, spans: Sequence[range], video: dict[str, Any] | None) -> None:
    """Let readers see some first spans, if any, of a long `video`. None is a short video."""
    earlier = store.manifest
    labels = earlier["stages"].get(LABELS.name)
    keys = store.keys | {LABELS.name: ""}
    kept = {name: value for name, value in earlier.items() if name in _KEPT_ENTRIES}
    entries = describe_spans(spans, video) if video else {"format_version": FORMAT_VERSION}
    store.spans = Spans()  # they may have gained stages since they were opened
    store.adopt(kept | {"stages": {}} | entries)
    if labels and spans and store.keys == keys:
        store.record_stage(LABELS.name, **labels)
    else:
        store.update_manifest()

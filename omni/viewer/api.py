"""The viewer's operations on one run, independent of HTTP."""

import io
import json
import threading
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import Any

import numpy as np
from PIL import Image

from omni.correspondences.imported.verification import align_frames
from omni.errors import OmniError
from omni.io.images.encoding import encode_image
from omni.io.masks import is_partial
from omni.io.tracks.api import Tracks
from omni.pipeline.labeling import lacks_objects
from omni.pipeline.loading import load, load_store
from omni.pipeline.queries import lookup_labels
from omni.pipeline.run import Run
from omni.preprocess.objects.clicks import Click
from omni.storage.layout import RunPaths
from omni.storage.store import UNKNOWN_LABEL, Store
from omni.tracking.edits.corrections import compute_review_priority
from omni.tracking.edits.explanation import explain_track
from omni.tracking.edits.log import parse_edit
from omni.viewer.downloads import DOWNLOAD_FORMATS, export_download
from omni.viewer.frames import DisplayFrames, encode_jpeg
from omni.viewer.freshness import (
    check_frames_id,
    describe_changes,
    identify_frames,
    read_frames_id,
)
from omni.viewer.messages import collect_warnings
from omni.viewer.renderers import LayerKind, load_renderer
from omni.viewer.saving import SaveJob
from omni.viewer.selection import ObjectSelector
from omni.viewer.track_sources import StoredTracks, limit_tracks, list_user_queries
from omni.viz.contact_sheet import draw_contact_sheet

__all__ = ["RunApi"]

_MAX_QUERIES = 256
"""Largest number of points that one request may track."""
_NO_TRACKS = b"[] \n"
"""An empty result in the format of `RunApi._encode_tracks`."""
_PREVIEW_STRIDE_PX = 4
"""Subsampling of the preview of a layer."""


class RunApi:
    """A run that is open in the viewer.

    Queries use the latest checkpoint, even while a fit is running, or only long tracks if there
    is no checkpoint yet. A `source` is `fused`, `field`, `flow` (without the fit), `auto` for the
    run's default, or `uncorrected` for the default without corrections. Methods raise
    `OmniError` for invalid frames, queries, sources and edits.

    Args:
        folder: Run folder.

    Attributes:
        frames_id: Identity of the frames that were opened; see `identify_frames`.
    """

    def __init__(self, folder: Path):
        self.folder = folder
        self.store = Store.open(folder)
        self.frames = DisplayFrames(folder, self.store)
        self.frames_id = identify_frames(self.store.manifest)
        self._fit_warnings: list[str] = []
        self._video_warnings: list[str] = []
        self._run: Run | None = None
        self._is_warm = False
        self._fit_mtimes: tuple[float, ...] = ()
        self._stored = StoredTracks()
        self._get_renderer = cache(partial(load_renderer, read_frame=self.frames.get_array))
        self._selector = ObjectSelector(self.frames)
        self._save_jobs: dict[str, SaveJob] = {}

    @property
    def run(self) -> Run:
        """The run, reloaded whenever its fit changes, and unrefined until its video is decoded."""
        paths = RunPaths(self.folder)
        files = paths.checkpoint, paths.windows
        mtimes = tuple(file.stat().st_mtime if file.exists() else 0.0 for file in files)
        is_growing = self.store.num_frames < self.store.total_frames
        if self._run is None or (mtimes != self._fit_mtimes and not is_growing):
            previous = self._run
            self._fit_warnings.clear()
            with collect_warnings(self._fit_warnings, all_threads=False):
                self._run = load_store(self.store) if is_growing else load(self.folder)
                self._run.edits.warn_about_unusual_edits()
            self._fit_mtimes = mtimes
            self._unrefined = self._run.unrefined()
            self._stored = StoredTracks()
            if previous is not None:
                self._run.original_frames = previous.original_frames
            elif self._run.config.tracking.refinement:  # no click should wait for this
                threading.Thread(target=self._preload, args=(self._run,), daemon=True).start()
        return self._run if self._run.original_frames.settled else self._unrefined

    @property
    def warnings(self) -> list[str]:
        """The warnings of opening the run and its video, which hold for every later result."""
        return self._fit_warnings + self._video_warnings

    def info(self) -> dict[str, Any]:
        """Return the run's metadata.

        `numbers` holds the source frame numbers, `region` the x, y, width and height of the
        processed region, `sources` the available sources with the default first, and `camera` one
        flattened 2 x 3 affine transform from each frame to the first.
        """
        store = self.store
        masks = self.store.labels
        height, width = store.video_size
        camera = self.run.scene.camera.maps_to(0, store.region.corner, store.region.extent)
        return {
            "name": self.folder.name,
            "draft": store.meta("flow").get("provider") == "search",
            "height": height,
            "width": width,
            "region": [*map(int, (*store.region.corner, *store.region.extent[::-1]))],
            "frames": store.num_frames,
            "framesId": self.frames_id,
            "fps": store.timeline.playback_fps,
            "numbers": store.timeline.numbers.tolist(),
            "sources": self._list_sources(),
            "imported": self.run.paths.matches.is_file(),
            "labels": [] if masks is None else np.unique(masks[:, ::4, ::4]).tolist(),
            "lacksObjects": lacks_objects(store),
            "formats": DOWNLOAD_FORMATS,
            "camera": camera.reshape(-1, 6).tolist(),
            "edits": self._list_edits(),
        }

    def load_tracks(self, source: str) -> bytes:
        """Return the encoded tracks of the run's stored queries, or a subset if they are many."""
        self._wait_if_pinned()
        run = self._select_source(source)
        stored = self._read_stored(run, source)
        if stored is None:
            return _NO_TRACKS
        tracks = run.predictor.apply_corrections(stored)
        rejected = run.corrections.is_rejected(tracks.query_points)
        return self._encode_tracks(tracks.subset(~rejected))

    def load_listed_tracks(self, source: str) -> bytes:
        """Return the encoded tracks that the page always lists: saved queries and edited tracks."""
        self._wait_if_pinned()
        run = self._select_source(source)
        queries, names = list_user_queries(self.run)
        if not len(queries):
            return _NO_TRACKS
        self._read_stored(run, source)
        tracks = self._stored.track(run, self._name_tracker(source), queries)
        return self._encode_tracks(run.predictor.apply_corrections(tracks), names)

    def warm_up(self) -> None:
        """Load the kernels, long tracks and caches of a query, so that the first click is fast."""
        # Computing missing long tracks would lock the run before anything has been asked of it.
        if not self._is_warm and self.run.long_tracks.exist():
            self._is_warm = True
            # A real query will report an error, but a warning may be logged only once.
            with suppress(OmniError), collect_warnings(self._fit_warnings, all_threads=False):
                self.run.predictor.tracks(self.run.queries()[:1])

    def load_imported_tracks(self) -> bytes:
        """Return the encoded tracks that were imported from another tracker, if there are any."""
        matches = self.run.matches
        if matches is None:
            return _NO_TRACKS
        return self._encode_tracks(align_frames(limit_tracks(matches), self.store.timeline))

    def track_points(self, points: list[list[float]], source: str) -> bytes:
        """Return the encoded tracks of (t, y, x) queries, omitting rejected tracks."""
        if len(points) > _MAX_QUERIES:
            raise OmniError(
                f"the viewer tracks at most {_MAX_QUERIES} points at once, got {len(points)}: "
                "select fewer, or use `omni export`"
            )
        run = self._select_source(source)
        queries = _to_queries(points)
        rejected = run.corrections.is_rejected(queries)
        # `Run.tracks` would warn of a lost track with the advice to open the viewer.
        return self._encode_tracks(run.predictor.tracks(queries[~rejected]))

    def explain(self, point: list[float], source: str) -> dict[str, Any]:
        """Report for each frame how the position of a (t, y, x) query was chosen."""
        run = self._select_source(source)
        explanation = explain_track(run.predictor, run.optional_field, point)
        return {
            "source": explanation.source.tolist(),
            "runnerUp": explanation.runner_up.tolist(),
            "occlusionReason": explanation.invisible_reason.tolist(),
            "pinned": explanation.pins.tolist(),
        }

    def render_contact_sheet(self, point: list[float], source: str) -> bytes:
        """Return a JPEG of crops around the track of a (t, y, x) query in its notable frames."""
        frames = map(self.frames.get_array, range(self.store.num_frames))
        run = self._select_source(source)
        explanation = explain_track(run.predictor, run.optional_field, point)
        return encode_jpeg(draw_contact_sheet(explanation, frames))

    def export_tracks(
        self, points: list[list[float]], format: str, source: str
    ) -> tuple[str, bytes]:
        """Export the tracks of (t, y, x) queries, and return the file's name and content."""
        if self.run.saved_config.tracking.refinement:
            self._preload(self.run)  # unlike a click, a file is worth the wait
        queries = _to_queries(points)
        listed, listed_names = list_user_queries(self.run)
        names_by_query = dict(zip(map(tuple, listed.tolist()), listed_names, strict=True))
        names = [names_by_query.get(tuple(query), "") for query in queries.tolist()]
        return export_download(self._select_source(source), queries, names, format)

    def apply_change(self, change: Any) -> dict[str, Any]:
        """Apply a list of edits, `"undo"` or `"redo"`.

        Returns:
            The active `edits`, and as `changed` those that were undone or redone.
        """
        edits = self.run.edits
        self._check_frames()
        moved = None
        if change == "undo":
            moved = edits.undo()
        elif change == "redo":
            moved = edits.redo()
        else:
            edits.add(*map(parse_edit, change))
        changed = [vars(edit) for edit in moved.edits] if moved else []
        return {"edits": self._list_edits(), "changed": changed}

    def store_layer(self, kind: LayerKind, frame: int, png: bytes) -> dict[str, Any]:
        """Store a drawn layer as an edit, and return the active edits.

        Args:
            kind: `paint` for RGBA colors, or `mask` for labels in the red channel.
            frame: Zero-based index of the frame that was drawn on.
            png: Encoded image at the video's size.
        """
        try:
            with Image.open(io.BytesIO(png), formats=("PNG",)) as image:
                rgba = np.array(image.convert("RGBA"))
        except OSError, ValueError, Image.DecompressionBombError:
            raise OmniError("the uploaded layer is not a valid PNG: reload the viewer") from None
        return self._add_image(kind, frame, rgba if kind == "paint" else rgba[..., 0])

    def select_object(self, position: str, label: int, remove: bool) -> dict[str, Any]:
        """Change a frame's mask with a click, store it as an edit, and return the active edits.

        Args:
            position: Point `T,Y,X` or box `T,Y0,X0,Y1,X1`.
            label: Label of the object to change.
            remove: Whether to remove the clicked region from the object instead of adding it.
        """
        if not 0 < label < UNKNOWN_LABEL:
            raise OmniError(f"invalid label {label}: use 1 to {UNKNOWN_LABEL - 1}")
        click = Click.parse(position)
        edits = self.run.edits
        self.frames.check_index(click.frame)
        masks = edits.read_masks()
        blank = np.full(self.store.video_size, UNKNOWN_LABEL if masks else 0, np.uint8)
        labels = masks.get(click.frame, blank)
        shown = labels
        if any(label in mask for mask in masks.values()):
            images = edits.image_paths("mask")
            shown, _ = self._get_renderer("mask").render(self.run, click.frame, images, False)
        mask = self._selector.apply_click(self.run, click, shown == label, remove)
        # A partial mask leaves the other objects to propagation, but cannot record an absence.
        labels = (labels if mask.any() else shown).copy()
        background = UNKNOWN_LABEL if is_partial(labels) else 0
        labels[labels == label] = background
        labels[mask] = label
        return self._add_image("mask", click.frame, labels)

    def find_objects(self) -> None:
        """Segment the objects that tracking has done without."""
        self.run.find_objects(required=True)  # which changes the manifest, so the run is reopened

    def render_layer(self, kind: LayerKind, frame: int, preview: bool) -> tuple[bytes, bool]:
        """Propagate the drawn paint or masks to a frame.

        Args:
            kind: `paint` for RGBA colors, or `mask` for labels as gray levels.
            frame: Zero-based index of the target frame.
            preview: Trade resolution and border accuracy for speed.

        Returns:
            A PNG, and whether it is provisional because background work is still running.
        """
        self.frames.check_index(frame)
        images = self.run.edits.image_paths(kind)
        layer: np.ndarray
        if not images:
            layer = np.zeros((*self.store.video_size, 4), np.uint8)
            is_final = True
        else:
            layer, is_final = self._get_renderer(kind).render(self.run, frame, images, preview)
        if layer.ndim == 2:
            layer = np.dstack([layer] * 3)
        if preview and frame not in images:
            layer = layer[::_PREVIEW_STRIDE_PX, ::_PREVIEW_STRIDE_PX]
        return encode_image(layer, ".png", compress_level=1), not is_final

    def start_save(self, kind: str) -> dict[str, Any]:
        """Start writing the `paint`, `mask` or `inpaint` output, and return its status."""
        job = self._save_jobs.get(kind)
        revision = describe_changes(self.folder)["revision"]
        if job is None or job.status["done"] or job.revision != revision:
            self._save_jobs[kind] = SaveJob(self.folder, kind, revision, job)
        return self.poll_save(kind)

    def poll_save(self, kind: str) -> dict[str, Any]:
        """Return the status of an output that `start_save` has started; see `SaveJob`."""
        return self._save_jobs[kind].status

    def _preload(self, run: Run) -> None:
        with collect_warnings(self._video_warnings, all_threads=False):
            run.original_frames.preload()

    def _wait_if_pinned(self) -> None:
        """Open the video, or else the stored stretches would all be solved again, unrefined."""
        run = self.run
        has_pins = any(edit.kind == "pin" for edit in run.corrections.edits)
        if has_pins and run.saved_config.tracking.refinement:
            self._preload(run)

    def _check_frames(self) -> None:
        """Call this just before a write, because loading the run or SAM 2 can take long."""
        check_frames_id(self.frames_id, read_frames_id(self.folder))

    def _add_image(self, kind: LayerKind, frame: int, image: np.ndarray) -> dict[str, Any]:
        edits = self.run.edits
        self._check_frames()
        edits.add_image(kind, frame, image)
        return {"edits": self._list_edits()}

    def _list_sources(self) -> list[str]:
        run = self.run
        if run.fitted is None:
            return ["flow", "uncorrected"]
        return list(
            dict.fromkeys([run.config.output.source, "fused", "field", "flow", "uncorrected"])
        )

    def _name_tracker(self, source: str) -> str:
        """Return the source from which the tracks of a source come before any correction."""
        return self._list_sources()[0] if source in ("auto", "uncorrected") else source

    def _read_stored(self, view: Run, source: str) -> Tracks | None:
        return self._stored.read(view, self._name_tracker(source), self._list_sources()[0])

    def _select_source(self, source: str) -> Run:
        """Return the view of the run whose tracks come from a source."""
        if source == "auto":
            return self.run
        if source not in (sources := self._list_sources()):
            raise OmniError(f"unknown track source {source!r:.40}: use {', '.join(sources)}")
        if source == "uncorrected":
            return self.run.uncorrected()
        if source == "flow":
            return self.run.without_fit()
        return self.run.with_source("field" if source == "field" else "fused")

    def _list_edits(self) -> list[dict[str, Any]]:
        return [vars(edit) for edit in self.run.edits.active]

    def _encode_tracks(self, tracks: Tracks, names: list[str] | None = None) -> bytes:
        """Encode tracks for `static/track.js`: one JSON line, then (N, T, 8) float32 samples."""
        queries = tracks.query_points
        corrections = self.run.corrections
        columns = {"query": queries.tolist(), "label": self._lookup_labels(queries)}
        for kind in ("name", "group", "color"):
            columns[kind] = corrections.get_labels(kind, queries)
        columns["name"] = names or columns["name"]
        rows = [{key: values[i] for key, values in columns.items()} for i in range(len(queries))]
        header = json.dumps(rows).encode()
        padding = b" " * (-(len(header) + 1) % 4)  # Float32Array needs 4-byte alignment
        samples = np.dstack(
            [
                tracks.tracks,
                tracks.visible,
                tracks.visibility_or_flags,
                tracks.sigma,
                compute_review_priority(tracks),
                tracks.aspect,
                tracks.correlation,
            ]
        )
        return header + padding + b"\n" + np.nan_to_num(samples.astype("<f4")).tobytes()

    def _lookup_labels(self, queries: np.ndarray) -> list[int]:
        """Return the object label at each (t, y, x) query, or zeros if the run has none."""
        if self.store.labels is None:
            return [0] * len(queries)
        return lookup_labels(self.run, queries).tolist()


def _to_queries(points: list[list[float]]) -> np.ndarray:
    return np.array(points, np.float32).reshape(-1, 3)

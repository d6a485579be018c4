"""What the page is told about one run: its pictures, its tracks, and answers to queries.

A query is answered from the newest state: the flows while a run has no fit yet, then its newest
checkpoint, also while the fit goes on.
"""

import io
import json
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import Future, wait
from pathlib import Path
from typing import Any, Literal

import numpy as np
from PIL import Image

from omni.editing.painting import PaintLayer, propagate_paint
from omni.editing.propagation import MaskPropagator
from omni.editing.warper import Warper
from omni.errors import OmniError
from omni.io.images.encoding import decode_image, encode_image
from omni.io.images.reading import read_mask
from omni.io.tracks.api import Tracks
from omni.io.tracks.registry import FORMATS, find_format
from omni.io.video.source import open_video
from omni.pipeline.edit_log import parse_edit
from omni.pipeline.exports import export
from omni.pipeline.loading import load
from omni.pipeline.mask_tracking import can_track_masks, track_masks
from omni.pipeline.run import Run
from omni.storage.layout import RunPaths
from omni.storage.store import Store
from omni.tracking.corrections import compute_review_priority
from omni.viz.key_frames import draw_key_frames

__all__ = ["Answers"]

_MOST_POINTS = 256
_SOURCES = {"fit": "tracks.npz", "flow": "chains.npz", "imported": "matches.npz"}
_SAVED = {
    "paint": ("paint", "painted.mp4"),
    "inpaint": ("inpaint", "clean.mp4"),
    "mask": ("propagate", "masks"),
}
"""The command that saves what was made on the page, and what it writes in the run folder."""

_SMALL = 4
"""Factor by which a preview is smaller."""

_WEIGHTS_WAIT_S = 2.0
"""Time to wait for the SAM 2 weights before showing a preview while they download."""

Picture = Literal["paint", "mask"]


class Answers:
    """One run folder, opened while the page shows it.

    Args:
        folder: of the run.
    """

    def __init__(self, folder: Path):
        self.folder = folder
        self.store = Store.open(folder)
        self._pictures: list[bytes] = []
        self._state: tuple[float, ...] = ()
        self._run: Run | None = None
        self._warpers: dict[Any, list[Warper]] = {}
        self._preparing = threading.Lock()
        self._propagations: dict[Any, tuple[MaskPropagator, Future[bool]]] = {}
        self._saving: dict[str, subprocess.Popen] = {}

    @property
    def run(self) -> Run:
        """The run with its newest checkpoint; before there is one, its flows alone answer."""
        files = RunPaths(self.folder).checkpoint, RunPaths(RunPaths(self.folder).refit).edit_log
        state = tuple(file.stat().st_mtime if file.is_file() else 0.0 for file in files)
        if self._run is None or state != self._state:
            self._state, self._run = state, load(self.folder)
        return self._run

    def info(self) -> dict[str, Any]:
        """What the page needs before any track."""
        store, timeline = self.store, self.store.timeline
        masks = store.masks
        return {
            "name": self.folder.name,
            "draft": store.meta("flow").get("provider") == "search",
            "size": store.video_size,
            "frames": store.num_frames,
            "fps": timeline.playback_fps,
            "numbers": timeline.numbers.tolist(),
            "sources": [name for name, file in _SOURCES.items() if (self.folder / file).is_file()],
            "labels": [] if masks is None else np.unique(masks[::8, ::4, ::4]).tolist(),
            "formats": [one.name for one in FORMATS],
            "camera": self.run.predictor.camera.maps_to(0, store.region.corner, store.region.extent)
            .reshape(-1, 6)
            .tolist(),
            "edits": self._edits(),
        }

    def frame(self, index: int) -> bytes:
        """One frame as JPEG, of the video's size where RUN/plate.mp4 holds it.

        Raises:
            OmniError: there is no such frame.
        """
        if not self._pictures:
            plate = RunPaths(self.folder).plate
            video = open_video(plate) if plate.is_file() else None
            region, frames = self.store.region, iter(self.store.frames)
            if video is not None and len(video) == self.store.num_frames:
                frames = iter(video)
            elif region.extent != region.video or region.scale > 1:  # the page enlarges the others
                frames = map(self.store.to_video_size, frames)
            height, width = self.store.video_size
            # A plate of odd size was padded to an even one.
            self._pictures = [_jpeg(frame[:height, :width]) for frame in frames]
        if not 0 <= index < len(self._pictures):
            raise OmniError(f"there is no frame {index}")
        return self._pictures[index]

    def tracks(self, source: str) -> bytes:
        """Exported tracks: `fit`, `flow` or `imported`.

        Raises:
            OmniError: there are none.
        """
        if source not in _SOURCES or not (self.folder / _SOURCES[source]).is_file():
            raise OmniError(f"the run has no tracks {source!r:.40}")
        found, predictor = Tracks.load(self.folder / _SOURCES[source]), self.run.predictor
        if source != "imported":
            found = predictor.apply_corrections(found)
            found = found.subset(~predictor.corrections.is_rejected(found.query_points))
        return self._packed(found)

    def query(self, points: list[list[float]]) -> bytes:
        """Tracks of `(t, y, x)`, as corrected; without those that were rejected.

        Raises:
            OmniError: too many, or outside of the video.
        """
        queries = self._queries(points)
        rejected = self.run.predictor.corrections.is_rejected(queries)
        return self._packed(self.run.tracks(queries[~rejected]))

    def _queries(self, points: list[list[float]]) -> np.ndarray:
        if len(points) > _MOST_POINTS:
            raise OmniError(f"ask for at most {_MOST_POINTS} points at once")
        return np.array(points, np.float32).reshape(-1, 3)

    def explain(self, point: list[float]) -> dict[str, Any]:
        """Why the track of `(t, y, x)` is where it is, frame by frame.

        Raises:
            OmniError: outside of the video.
        """
        found = self.run.explain(point)
        names = "source", "runner_up", "invisible_reason", "pins"
        return {name: getattr(found, name).tolist() for name in names}

    def moments(self, point: list[float]) -> bytes:
        """The frames that explain that track, as one JPEG; see `omni.viz.key_frames.draw_key_frames`.

        Raises:
            OmniError: outside of the video.
        """
        plates = map(self._plate, range(self.store.num_frames))
        return _jpeg(draw_key_frames(self.run.explain(point), plates))

    def export(self, points: list[list[float]], format: str) -> tuple[str, bytes]:
        """Name and content of a file with the tracks of some points, for another program.

        Raises:
            OmniError: as `query`; unknown format, or a library is missing.
        """
        chosen = find_format(Path("tracks"), format)
        name = f"tracks{chosen.suffixes[0] if chosen.suffixes else '.txt'}"
        if name.endswith(".zarr"):
            raise OmniError("a .zarr is a folder: use omni export")
        queries = self._queries(points)
        with tempfile.TemporaryDirectory() as folder:
            path = Path(folder) / name
            export(self.run, path, queries, format=format)
            return name, path.read_bytes()

    def edit(self, change: Any) -> dict[str, Any]:
        """Make edits, a list, or `"undo"` or `"redo"` a change; returns what holds then.

        Raises:
            OmniError: as `Edits.add`.
            ValueError: no edits.
        """
        edits = self.run.edits
        if change == "undo":
            edits.undo()
        elif change == "redo":
            edits.redo()
        else:
            edits.add(*map(parse_edit, change))
        return {"edits": self._edits()}

    def draw(self, kind: Picture, frame: int, data: bytes) -> dict[str, Any]:
        """Lay a PNG over a frame: paint with alpha, or labels in its red values.

        Raises:
            OmniError: as `Edits.add_picture`, or it is no PNG.
        """
        try:
            with Image.open(io.BytesIO(data), formats=("PNG",)) as image:
                picture = np.array(image.convert("RGBA"))
        except (OSError, ValueError, Image.DecompressionBombError):
            raise OmniError("the page sent no picture") from None
        self.run.edits.add_image(kind, frame, picture if kind == "paint" else picture[..., 0])
        return {"edits": self._edits()}

    def layer(self, kind: Picture, frame: int, fine: bool) -> tuple[bytes, bool]:
        """What was painted, or labelled, on any frame, as it belongs on this one.

        Args:
            kind: `propagate_paint` or `mask`.
            frame: counted from 0.
            fine: whether it is worth waiting for exact borders, and for the full size.

        Returns:
            a PNG, with labels in its red values; and whether asking again would give a better one.

        Raises:
            OmniError: there is no such frame, or the footage is needed and cannot be read.
        """
        if not 0 <= frame < self.store.num_frames:
            raise OmniError(f"there is no frame {frame}")
        given, better = self.run.edits.image_paths(kind), not fine
        size = self.store.video_size
        if not given:
            picture = np.zeros((*size, 4), np.uint8)
            better = False
        elif kind == "paint":
            picture, final = self._painted(frame, given)
            better = better or not final
        else:
            labels, final = self._labelled(frame, given, fine)
            better = better or not final
            picture = np.dstack([labels] * 3 + [np.full_like(labels, 255)])
        if not fine and frame not in given:
            picture = picture[::_SMALL, ::_SMALL]
        return encode_image(picture, ".png", compress_level=1), better

    def _painted(self, frame: int, given: dict[int, Path]) -> tuple[np.ndarray, bool]:
        """The paint (H, W, 4) uint8 of a frame, and whether it is as `omni paint` has it."""
        blank = np.zeros((*self.store.video_size, 3), np.uint8)
        paintings = []
        for t, path in given.items():
            picture = decode_image(path.read_bytes(), "RGBA")
            alpha = picture[..., 3].astype(np.float32) / 255
            paintings.append(PaintLayer.from_colors(t, picture[..., :3], alpha, blank))
        warper, final = self._warper(frozenset(given))
        layer = propagate_paint(frame, blank, warper, paintings)
        colors = layer[..., :3] / np.maximum(layer[..., 3:], 1e-3)
        picture = np.dstack([colors, 255 * layer[..., 3]])
        return np.rint(picture).clip(0, 255).astype(np.uint8), final

    def _warper(self, frames: frozenset[int]) -> tuple[Warper, bool]:
        """How pixels are carried, and whether that is final: at first the field, or flows alone.

        The tracks that make it more exact take up to a minute when they are asked for first.
        """
        state = self._state, self.run.predictor.corrections.edits, frames
        if state not in self._warpers:
            found = list[Warper]()
            self._warpers = {state: found}

            def prepare() -> None:
                with self._preparing:  # they would write the same anchors
                    if state in self._warpers:
                        found.append(load(self.folder).warper(frames))

            threading.Thread(target=prepare, daemon=True).start()
        ready = self._warpers[state]
        return (ready[0], True) if ready else (self.run.warper(), False)

    def _labelled(self, frame: int, given: dict[int, Path], fine: bool) -> tuple[np.ndarray, bool]:
        """The labels (H, W) uint8 of a frame, and whether they are as `omni propagate` has them."""
        if frame in given:
            return read_mask(given[frame])[0], True
        region, state = (
            self.store.region,
            (tuple(given.items()), self.run.predictor.corrections.edits),
        )
        if state not in self._propagations:
            masks = {t: read_mask(path)[0] for t, path in given.items()}
            propagation, uses_sam2 = self.run.propagation(masks), Future[bool]()
            self._propagations = {state: (propagation, uses_sam2)}
            arguments = state, propagation, uses_sam2
            threading.Thread(target=self._follow, args=arguments, daemon=False).start()
            wait([uses_sam2], _WEIGHTS_WAIT_S)
        propagation, uses_sam2 = self._propagations[state]
        final = frame in propagation.sam_logits or (uses_sam2.done() and not uses_sam2.result())
        if fine and final:
            return region.paste(propagation.labels(frame, region.crop(self._plate(frame)))), True
        return region.paste(propagation.preview(frame)), final

    def _follow(self, state: Any, propagation: MaskPropagator, uses_sam2: Future[bool]) -> None:
        """Propagate masks with SAM 2, if available, until they change or the server stops."""
        uses_sam2.set_result(can_track_masks(propagation, self.run.device, self.folder))
        if not uses_sam2.result():
            return
        count = self.store.num_frames
        frames = (self.store.region.crop(self._plate(t)) for t in range(count))
        for _ in track_masks(propagation, frames, count, self.run.device, self.folder):
            if state not in self._propagations or not threading.main_thread().is_alive():
                return

    def _plate(self, frame: int) -> np.ndarray:
        """The frame (H, W, 3) uint8 as the page shows it, at the video's size."""
        with Image.open(io.BytesIO(self.frame(frame))) as image:
            return np.array(image.convert("RGB").resize(self.store.video_size[::-1]))

    def save(self, kind: str) -> dict[str, Any]:
        """Begin to write what was made on the page, as the command line does.

        Args:
            kind: `propagate_paint`, `mask`, or `inpaint` for the video without what is masked.
        """
        command, name = _SAVED[kind]
        arguments = [command, str(self.folder), "-o", str(self.folder / name)]
        if kind not in self._saving or self._saving[kind].poll() is not None:
            self._saving[kind] = subprocess.Popen(
                [sys.executable, "-m", "omni.cli", *arguments],
                stdout=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                text=True,
            )
        return self.saved(kind)

    def saved(self, kind: str) -> dict[str, Any]:
        """Whether that is done, and what is to be said about it."""
        process, name = self._saving[kind], _SAVED[kind][1]
        if process.poll() is None:
            return {"done": False, "text": f"writing {name}"}
        if process.returncode:
            assert process.stderr is not None
            return {"done": True, "text": process.stderr.read().strip().splitlines()[-1]}
        return {"done": True, "text": f"{self.folder.name}/{name} is written"}

    def _edits(self) -> list[dict[str, Any]]:
        return [vars(edit) for edit in self.run.edits.active]

    def _packed(self, tracks: Tracks) -> bytes:
        """A line of JSON, then float32 (N, T, 8): x, y, visible, visibility, sigma, doubt, aspect
        and correlation.
        """
        points, corrections = tracks.query_points, self.run.predictor.corrections
        head = {"count": len(tracks.tracks), "queries": points.tolist()}
        head |= {"labels": self._labels(tracks)}
        head |= {
            f"{kind}s": corrections.get_labels(kind, points) for kind in ("name", "group", "color")
        }
        values = [tracks.visible, tracks.visibility, tracks.sigma, compute_review_priority(tracks)]
        values += [tracks.aspect, tracks.correlation]
        table = np.concatenate([tracks.tracks, np.stack(values, -1)], axis=-1).astype("<f4")
        line = json.dumps(head).encode()
        # Numbers of four bytes must begin at a multiple of four.
        return line + b" " * (-(len(line) + 1) % 4) + b"\n" + np.nan_to_num(table).tobytes()

    def _labels(self, tracks: Tracks) -> list[int]:
        """The mask label of each query, 0 without masks."""
        if self.store.masks is None:
            return [0] * len(tracks.tracks)
        points = tracks.query_points
        xy = self.store.region.to_processing(points[:, :0:-1])
        return self.run.predictor.flow_graph.lookup_labels(
            np.rint(points[:, 0]).astype(int), xy
        ).tolist()


def _jpeg(frame: np.ndarray) -> bytes:
    return encode_image(frame, ".jpg", quality=88)

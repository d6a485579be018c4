"""A clip as other cameras and editors would give it, with its truth: input of `omni benchmark`.

    python benchmarks/footage.py ../shared/data/synthetic/dev/tumble.npz -o runs/footage
    omni benchmark runs/footage --config cpu --modes given --methods optimize track

A method that follows the clip as it is should follow it in each of these forms, about as well.
"""

import argparse
import dataclasses
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

import cv2
import numpy as np
from tqdm import tqdm

from omni.errors import OmniError
from omni.evaluation.truth import load_truth
from omni.runtime.files import read_arrays

START = 12
"""First frame of what interrupts a clip."""

PAUSE = 200
"""Frames that come before a clip."""


@dataclass(frozen=True)
class Form:
    """video (T, H, W, 3) uint8; tracks (N, T, 2), visible (N, T), query_points (N, 3) t, y, x.

    The first `unscored` frames are not scored.
    """

    video: np.ndarray
    tracks: np.ndarray
    visible: np.ndarray
    query_points: np.ndarray
    unscored: int = 0

    def seen(self, video: np.ndarray, shown: np.ndarray) -> "Form":
        """Another `video` in which points `(N, T)` are `shown`, without queries that are not."""
        visible = self.visible & shown
        kept = visible[np.arange(len(visible)), self.query_points[:, 0].astype(int)]
        return Form(video, self.tracks[kept], visible[kept], self.query_points[kept])

    def moved(self, video: np.ndarray, scale: np.ndarray | float, offset: np.ndarray) -> "Form":
        """Another `video` whose positions are `scale` times these plus `offset` (2,) or (T, 2)."""
        offset = np.broadcast_to(offset, (len(video), 2))
        at_query = offset[self.query_points[:, 0].astype(int), ::-1]
        queries = self.query_points.copy()
        queries[:, 1:] = queries[:, 1:] * np.broadcast_to(scale, 2)[::-1] + at_query
        tracks = self.tracks * scale + offset
        size = np.array(video.shape[2:0:-1])
        inside = ((tracks >= 0) & (tracks < size)).all(-1)
        return Form(video, tracks, self.visible, queries).seen(video, inside)

    def played(self, frames: Sequence[int]) -> "Form":
        """The clip's `frames` in this order; queries of a frame that is left out are, too."""
        order = np.array(frames)
        first = {int(frame): place for place, frame in reversed(list(enumerate(order)))}
        kept = np.isin(self.query_points[:, 0], order)
        queries = self.query_points[kept].copy()
        queries[:, 0] = [first[int(frame)] for frame in queries[:, 0]]
        return Form(
            self.video[order], self.tracks[kept][:, order], self.visible[kept][:, order], queries
        )


def interrupted(count: int, cover: float) -> Callable[[Form], Form]:
    """Nothing but other pictures for `count` frames: black ones, or with `cover` 1 those of a
    shot that has nothing in common with this one.
    """

    def change(clip: Form) -> Form:
        video, shown = clip.video.copy(), np.ones(clip.visible.shape, bool)
        video[START : START + count] = _elsewhere(clip.video)[:count] * np.uint8(cover)
        shown[:, START : START + count] = False
        return clip.seen(video, shown)

    return change


def after_a_pause(clip: Form) -> Form:
    """Its first frame stands for PAUSE more; its points are asked at the beginning."""
    paused = clip.played([0] * PAUSE + list(range(len(clip.video))))
    noise = np.random.default_rng(0).normal(0, 1, paused.video[:PAUSE].shape)
    paused.video[:PAUSE] = np.rint(paused.video[:PAUSE] + noise).clip(0, 255)
    return dataclasses.replace(paused, unscored=PAUSE + 1)


def after_another_shot(clip: Form) -> Form:
    """A shot of PAUSE frames comes before it."""
    longer = clip.played([0] * PAUSE + list(range(len(clip.video))))
    longer.video[:PAUSE], longer.visible[:, :PAUSE] = _elsewhere(longer.video[:PAUSE]), False
    return dataclasses.replace(
        longer, query_points=clip.query_points + (PAUSE, 0, 0), unscored=PAUSE
    )


def passed_by(clip: Form) -> Form:
    """Something wide passes close before the camera and hides everything for two frames."""
    video, shown = clip.video.copy(), np.ones(clip.visible.shape, bool)
    width = video.shape[2]
    wide = np.concatenate([_elsewhere(clip.video)[0]] * 2, axis=1)
    for t in range(START, len(video)):
        right = round((t - START) * width / 3.5)
        left = right - round(1.6 * width)
        near, far = max(0, left), min(width, right)
        if near < far:
            video[t, :, near:far] = wide[:, near - left : far - left]
            x = clip.tracks[:, t, 0]
            shown[:, t] = (x < near) | (x >= far)
    return clip.seen(video, shown)


def shaken(clip: Form) -> Form:
    """Held by a hand that jumps by up to 12 pixels from frame to frame."""
    margin, (height, width) = 12, clip.video.shape[1:3]
    corner = np.random.default_rng(0).integers(0, 2 * margin + 1, (len(clip.video), 2))
    video = np.stack(
        [
            frame[y : y + height - 2 * margin, x : x + width - 2 * margin]
            for frame, (x, y) in zip(clip.video, corner, strict=True)
        ]
    )
    return clip.moved(video, 1.0, -corner)


def labelled(clip: Form) -> Form:
    """With the logo of a station."""
    video, (height, width) = clip.video.copy(), clip.video.shape[1:3]
    top, bottom, left, right = height // 12, height // 5, width // 2, width - width // 12
    video[:, top:bottom, left:right] = 230, 30, 30
    for frame in video:
        cv2.putText(frame, "LIVE", (left + 4, bottom - 6), 0, 0.8, (255, 255, 255), 2)
    x, y = np.moveaxis(clip.tracks, -1, 0)
    return clip.seen(video, (x < left) | (x >= right) | (y < top) | (y >= bottom))


def resized(scale: float) -> Callable[[Form], Form]:
    """Recorded at another resolution."""

    def change(clip: Form) -> Form:
        old = np.array(clip.video.shape[2:0:-1])
        size = np.rint(old * scale).astype(int)
        how = cv2.INTER_AREA if scale < 1 else cv2.INTER_LINEAR
        video = np.stack(
            [cv2.resize(frame, size.tolist(), interpolation=how) for frame in clip.video]
        )
        return clip.moved(video, size / old, np.zeros(2))

    return change


def boxed(clip: Form) -> Form:
    """Between black bars."""
    bar = clip.video.shape[1] // 6
    video = np.pad(clip.video, ((0, 0), (bar, bar), (0, 0), (0, 0)))
    return clip.moved(video, 1.0, np.array([0, bar]))


def turned(clip: Form) -> Form:
    """Recorded upright: rows become columns."""
    queries = clip.query_points[:, [0, 2, 1]]
    video = np.ascontiguousarray(clip.video.transpose(0, 2, 1, 3))
    return Form(video, clip.tracks[..., ::-1], clip.visible, queries)


def developed(change: Callable[[np.ndarray, float], np.ndarray]) -> Callable[[Form], Form]:
    """Other colours: `change(frame, time)` of a float32 frame in grey levels, time from 0 to 1."""

    def develop(clip: Form) -> Form:
        times = np.linspace(0, 1, len(clip.video))
        frames = [change(f.astype(np.float32), t) for f, t in zip(clip.video, times, strict=True)]
        video = np.stack(frames).clip(0, 255).astype(np.uint8)
        return dataclasses.replace(clip, video=video)

    return develop


def _night(frame: np.ndarray, _: float) -> np.ndarray:
    """Dark but for a lamp, which the camera shows as white."""
    dark = _noise(255 * (frame / 255) ** 3, 1.5)
    dark[10:22, -56:-44] = 255
    return dark


def _noise(frame: np.ndarray, deviation: float) -> np.ndarray:
    """The same in every run, another for every frame."""
    rng = np.random.default_rng(int(frame.sum(dtype=np.float64)))
    return frame + rng.normal(0, deviation, frame.shape)


def _jpeg(frame: np.ndarray, quality: int) -> np.ndarray:
    coded = cv2.imencode(".jpg", frame.astype(np.uint8), [cv2.IMWRITE_JPEG_QUALITY, quality])[1]
    return cv2.imdecode(coded, cv2.IMREAD_COLOR)


def _elsewhere(video: np.ndarray) -> np.ndarray:
    """Frames `(T, H, W, 3)` of another place: soft spots that drift."""
    size = video.shape[1], video.shape[2] + 4 * len(video)
    noise = np.random.default_rng(1).normal(size=(*size, 3)).astype(np.float32)
    noise = cv2.GaussianBlur(noise, (0, 0), 5)
    spots = (255 * (noise - noise.min()) / np.ptp(noise)).astype(np.uint8)
    return np.stack([spots[:, 4 * t : 4 * t + video.shape[2]] for t in range(len(video))])


FORMS: dict[str, Callable[[Form], Form]] = {
    "as it is": lambda clip: clip,
    "cutaway of 4 frames": interrupted(4, 1),
    "black for 3 frames": interrupted(3, 0),
    "2 frames of another shot": interrupted(2, 1),
    "something passes before the camera": passed_by,
    "every 4th frame repeated": lambda c: c.played([3 * t // 4 for t in range(len(c.video))]),
    "every 3rd frame": lambda c: c.played(range(0, len(c.video), 3)),
    "every 4th frame": lambda c: c.played(range(0, len(c.video), 4)),
    "after a pause": after_a_pause,
    "after another shot": after_another_shot,
    "shaken": shaken,
    "logo": labelled,
    "bars": boxed,
    "upright": turned,
    "half as large": resized(0.5),
    "twice as large": resized(2.0),
    "black and white": developed(lambda f, t: np.repeat(f.mean(-1, keepdims=True), 3, -1)),
    "fades out and in": developed(lambda f, t: f * (0.08 + 0.92 * abs(2 * t - 1))),
    "tint changes": developed(lambda f, t: f * (1 + np.array([0.5, 0, -0.5]) * np.sin(7 * t))),
    "flickers": developed(lambda f, t: f * (1 + 0.25 * np.sin(90 * t))),
    "black level jumps": developed(lambda f, t: f + np.array([0, 5, 15]) * (np.sin(20 * t) > 0)),
    "dark": developed(lambda f, t: _noise(0.12 * f, 1.5)),
    "night": developed(_night),
    "noisy": developed(lambda f, t: _noise(f, 20)),
    "JPEG of quality 10": developed(lambda f, t: _jpeg(f, 10)),
    "out of focus": developed(lambda f, t: cv2.GaussianBlur(f, (0, 0), 2.5)),
}


def main(arguments: Sequence[str] | None = None) -> None:
    """Write the clip in every form, as one .npz each."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("clip", type=Path, help=".npz with video and truth")
    parser.add_argument("-o", "--out", type=Path, required=True, help="folder to write to")
    parser.add_argument("--forms", nargs="+", choices=FORMS, default=list(FORMS), metavar="FORM")
    options = parser.parse_args(arguments)
    truth, video = load_truth(options.clip), read_arrays(options.clip, ("video",))["video"]
    clip = Form(video, truth.tracks, truth.visible, truth.query_points)
    options.out.mkdir(parents=True, exist_ok=True)
    for form in tqdm(options.forms, disable=None):
        changed = FORMS[form](clip)
        name = f"{options.clip.stem} {form}".replace(" ", "-")
        arrays = {key: np.float32(getattr(changed, key)) for key in ("tracks", "query_points")}
        arrays |= {"video": changed.video, "visible": changed.visible}
        arrays["annotated"] = np.indices(changed.visible.shape)[1] >= changed.unscored
        np.savez_compressed(options.out / f"{name}.npz", **arrays)


if __name__ == "__main__":
    try:
        main()
    except OmniError as error:
        sys.exit(f"footage: {error}")

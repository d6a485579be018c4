"""Declare the groups of clips that are scored, and the figures that gate a change."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from typing import Literal

from benchmarks.accuracy.clips import (
    AnnotatedVideo,
    Clip,
    FullLengthClip,
    GeneratedClip,
    LabeledVideo,
    StoredClip,
)
from benchmarks.accuracy.measures import (
    SIGMA_MEASURES,
    Scorer,
    score_keypoints,
    score_last_frame,
    score_tracks,
)
from benchmarks.accuracy.tabletop import score_tabletop
from omni.errors import OmniError
from omni.evaluation.choices import FITTED_METHODS, Mode
from scripts.make_demo import CRF

__all__ = ["SUITES", "Gate", "Suite", "select_suites"]


@dataclass(frozen=True)
class Gate:
    """A figure of a whole suite, in its first query mode, that a change must not make worse.

    Attributes:
        measure: Name of the measure.
        tolerance: Largest loss: in points for a percentage, and in percent for the others.
        method: Method of `omni benchmark`.
        fault: Key of `measures.FAULTS` that makes the gate fail.
        companion: A second figure, whose failure is also that of this gate.
    """

    measure: str
    tolerance: float
    method: str = "optimize"
    fault: str = "shift by 4 px"
    companion: Gate | None = None


@dataclass(frozen=True)
class Suite:
    """A group of clips whose scores are combined.

    Attributes:
        name: Name on the command line.
        title: Name in the documents.
        clips: Its clips. A figure of other clips would not be comparable.
        gates: The figures that can fail.
        form: The check that includes it. The long form includes the short one.
        score: Function that scores a clip.
        own_measures: The measures that it reports, besides those of sigma. The first is its main.
        methods: Methods of `omni benchmark`.
        modes: Query modes.
        settings: Overrides of the preset.
        pools_positions: Whether every position has the same weight, instead of every clip or part.
        lists_parts: Whether each clip or part is also reported on its own.
    """

    name: str
    title: str
    clips: Sequence[Clip]
    gates: Sequence[Gate]
    form: Literal["short", "long", "on request"] = "long"
    score: Scorer = score_tracks
    own_measures: Sequence[str] = ("AJ", "delta_avg", "OA", "delta_reappeared", "delta_occluded")
    methods: Sequence[str] = FITTED_METHODS
    modes: Sequence[Mode] = ("given",)
    settings: Sequence[str] = ()
    pools_positions: bool = False
    lists_parts: bool = False

    @property
    def measures(self) -> list[str]:
        """All measures that it reports."""
        return [*self.own_measures, *SIGMA_MEASURES]


_JUMP = "shift by 32 px"
_NO_NETWORKS = "objects.provider=none", "descriptors.provider=none"
_WITH_UNFITTED = *FITTED_METHODS, "track"
_KEYPOINT_METHODS = "optimize", "dense", "track"
_KEYPOINT_MEASURES = "within", "followed", "astray"
_TABLETOP_MEASURES = "kept", "astray", "in place", "right", "right near objects"

_DEMO = GeneratedClip("demo", num_frames=32, size=(192, 256), num_queries=256, crf=CRF)

_FULL_LENGTH_CLIPS = """
    bike-packing breakdance camel dog gold-fish horsejump-high india libby paragliding-launch
    parkour
""".split()
_DAVIS_CLIPS = sorted(
    [*_FULL_LENGTH_CLIPS, "car-shadow", "drift-straight", "judo", "motocross-jump", "scooter-black"]
)
_SYNTHETIC_CLIPS = "curtain", "dash", "fence", "stack", "tumble"
_CASE_FRAMES = {"cartoon": 10, "creep": 24, "night": 8, "post": 14, "tap": 23}


def _make_case(name: str, num_frames: int) -> GeneratedClip:
    size = 128, 160
    return GeneratedClip(name, num_frames=num_frames, size=size, num_queries=64, queried="objects")


_SUITES = (
    Suite(
        "demo",
        "Demo, one window",
        [_DEMO],
        [Gate("AJ", 2), Gate("AJ", 2, "dense"), Gate("confidently wrong", 1, fault=_JUMP)],
        form="short",
    ),
    Suite(
        "two_windows",
        "Demo, two windows",
        [_DEMO],
        [Gate("AJ", 2.5, "field")],
        form="short",
        settings=["model.window=18"],
    ),
    # Tolerances scale with the resolution, so only this suite runs them as a GPU's preset does.
    Suite(
        "384_rows",
        "Fast objects, 384 rows",
        [GeneratedClip("shake", num_frames=12, size=(288, 320), num_queries=256)],
        [Gate("AJ", 2)],
        form="short",
        settings=["data.resolution=384"],
    ),
    Suite(
        "long_shot",
        "Passers-by, three segments",
        [GeneratedClip("crowd", num_frames=48, size=(64, 80), num_queries=128)],
        [Gate("delta_avg", 3)],  # its AJ is twice as noisy
        form="short",
        settings=[
            *("model.window=20", "sampling.num_tracks=800"),
            *("optim.steps=30", "optim.warm_start_steps=30", *_NO_NETWORKS),
        ],
    ),
    Suite(
        "slow",
        "Slow, key frames",
        [GeneratedClip("slow", num_frames=48, size=(128, 160), num_queries=128)],
        [Gate("AJ", 1)],
        form="short",
        settings=["data.resolution=128", *_NO_NETWORKS],
    ),
    Suite(
        "tabletop",
        "Tabletop",
        [GeneratedClip("tabletop", num_frames=24, size=(128, 160), num_queries=256)],
        [Gate("AJ", 2)],
        form="short",
    ),
    Suite(
        "cases",
        "Special cases",
        [_make_case(name, num_frames) for name, num_frames in _CASE_FRAMES.items()],
        [Gate("AJ", 3)],
        own_measures=("AJ", "median px"),
        methods=("optimize", "track"),
        settings=_NO_NETWORKS,
        lists_parts=True,
    ),
    Suite(
        "plain_areas",
        "Plain areas",
        [
            GeneratedClip(name, num_frames=24, size=(192, 256), num_queries=256)
            for name in ("corridor", "drone", "horizon", "mouse")
        ],
        [Gate("confidently wrong", 2, fault=_JUMP)],
        own_measures=("AJ", "median px"),
        methods=_KEYPOINT_METHODS,
        lists_parts=True,
    ),
    Suite(
        "1080p",
        "Cloth, 1080p",
        [
            GeneratedClip(
                "cloth",
                num_frames=16,
                size=(1080, 1920),
                num_queries=128,
                queried="corners",
                crf=18,
            )
        ],
        [Gate("median px", 20)],
        own_measures=("median px", "p90 px", "AJ"),
        methods=(*_WITH_UNFITTED, "lk"),
    ),
    Suite(
        "davis",
        "DAVIS",
        [StoredClip(name, "davis") for name in _DAVIS_CLIPS],
        [
            Gate("AJ", 1),
            Gate("AJ", 1.5, "field"),
            Gate("AJ", 1, "track"),
            Gate("confidently wrong", 1, fault=_JUMP),
        ],
        own_measures=("AJ", "delta_avg", "OA", "TC", "delta_reappeared"),
        methods=(*_WITH_UNFITTED, "mft"),
        modes=("strided", "first"),
    ),
    Suite(
        "full_length",
        "DAVIS, last frame",
        [FullLengthClip(name, "davis_rest") for name in _FULL_LENGTH_CLIPS],
        [Gate("AJ", 6, fault=_JUMP), Gate("delta_avg", 5, fault=_JUMP)],
        score=score_last_frame,
        own_measures=("AJ", "delta_avg", "OA", "hidden ends"),
        modes=("first",),
        pools_positions=True,
    ),
    Suite(
        "synthetic",
        "Synthetic",
        [StoredClip(name, "synthetic/dev", ".npz") for name in _SYNTHETIC_CLIPS],
        [Gate("AJ", 1)],
        methods=(*_WITH_UNFITTED, "mft"),
    ),
    Suite(
        "kitchens",
        "Kitchens",
        [StoredClip(name, "real") for name in ("kitchen-A", "kitchen-C")],
        [Gate("AJ", 1.5)],
        own_measures=("AJ", "delta_avg", "OA", "TC"),
        methods=_WITH_UNFITTED,
    ),
    Suite(
        "animals",
        "Animal joints",
        [StoredClip(name, "real") for name in ("camel", "dog", "horsejump-high")],
        [Gate("within", 3, fault=_JUMP), Gate("within", 3, "track", _JUMP)],
        score=score_keypoints,
        own_measures=(*_KEYPOINT_MEASURES, "delta_3px"),
        methods=(*_WITH_UNFITTED, "mft"),
    ),
    Suite(
        "keypoints",
        "Keypoints",
        [
            AnnotatedVideo(
                "highway",
                "keypoints",
                range(20),
                tolerance_px=5,
                parts={"marks": range(8), "asphalt": range(8, 23)},
            ),
            AnnotatedVideo("balance", "keypoints", range(24), tolerance_px=25),
            AnnotatedVideo("crossing", "keypoints", range(32), tolerance_px=5),
        ],
        [Gate("followed", 3, fault=_JUMP), Gate("confidently wrong", 3, fault=_JUMP)],
        score=score_keypoints,
        own_measures=_KEYPOINT_MEASURES,
        methods=_KEYPOINT_METHODS,
        pools_positions=True,
        lists_parts=True,
    ),
    Suite(
        "apple",
        "Apple",
        [AnnotatedVideo("apple", "keypoints", range(396), all_pairs=True)],
        [Gate("within", 3, fault=_JUMP)],
        form="on request",
        score=score_keypoints,
        own_measures=_KEYPOINT_MEASURES,
        methods=_KEYPOINT_METHODS,
    ),
    Suite(
        "markers",
        "Markers",
        [
            AnnotatedVideo("ball", "markers", range(13)),
            AnnotatedVideo("robot", "markers", range(160)),
            AnnotatedVideo("board", "markers", range(120, 240)),
            AnnotatedVideo("zebrafish", "markers", range(30)),
        ],
        [Gate("median px", 20)],
        own_measures=("median px", "p90 px"),
        methods=(*_KEYPOINT_METHODS, "lk"),
        lists_parts=True,
    ),
    Suite(
        "coffee",
        "Coffee",
        [LabeledVideo("coffee", "tabletop", range(150))],
        [Gate("right", 2), Gate("kept", 3, fault=_JUMP)],
        score=score_tabletop,
        own_measures=_TABLETOP_MEASURES,
        lists_parts=True,
    ),
    Suite(
        "cups",
        "Cups",
        [LabeledVideo("cups", "tabletop", range(150))],
        [Gate("right", 2), Gate("kept", 6, fault=_JUMP)],
        score=score_tabletop,
        own_measures=(*_TABLETOP_MEASURES, "visible while covered"),
        lists_parts=True,
    ),
)


def _gate_sigma(suite: Suite) -> Suite:
    """Add the gate of sigma. That of the short form allows for another processor.

    The loss is flat around its minimum, and even falls if too small a sigma is doubled, so the
    median is limited too. But not on a table, where it is a few hundredths of a pixel and erratic.
    """
    median = None if suite.name in ("tabletop", "coffee", "cups") else Gate("median sigma", 50)
    tolerance = 25 if suite.form == "short" else 10
    gate = Gate("sigma loss", tolerance, fault="doubled sigma", companion=median)
    return replace(suite, gates=[*suite.gates, gate])


SUITES = tuple(map(_gate_sigma, _SUITES))


def select_suites(names: Sequence[str]) -> list[Suite]:
    """Return the suites that names like "davis" or "davis/d*" select, with only those clips.

    A part of a suite has no gates, because their tolerances apply to all of its clips.

    Raises:
        OmniError: A name selects nothing.
    """
    patterns = {name: name if "/" in name else f"{name}/*" for name in names}
    paths = [f"{suite.name}/{clip.name}" for suite in SUITES for clip in suite.clips]
    for name, pattern in patterns.items():
        if not any(fnmatchcase(path, pattern) for path in paths):
            siblings = [path for path in paths if path.startswith(pattern.split("/")[0] + "/")]
            siblings += [path for path in paths if path.endswith(f"/{name}")]
            choices = ", ".join(siblings or [suite.name for suite in SUITES])
            raise OmniError(f"there is no suite or clip {name!r}: choose from {choices}")

    selected = []
    for suite in SUITES:
        clips = [
            clip
            for clip in suite.clips
            if any(fnmatchcase(f"{suite.name}/{clip.name}", p) for p in patterns.values())
        ]
        if clips:
            is_whole = len(clips) == len(suite.clips)
            selected.append(suite if is_whole else replace(suite, clips=clips, gates=()))
    return selected

"""Declare the groups of clips that are scored, and track them with the `cpu` preset.

WORK/clips/                 generated and assembled clips
WORK/SUITE/                 output folder of `omni benchmark`, with a run for each clip
WORK/SUITE-seedK/           the same for another seed, to measure the noise
WORK/SUITE-HASH/            the same for other settings
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from benchmarks.accuracy.cache import (
    Reuse,
    copy_run,
    discard_outdated,
    hash_sources,
    read_hashes,
    watch_sources,
)
from benchmarks.accuracy.clips import (
    GeneratedClip,
    assemble_full_length,
    cut_excerpt,
    cut_labeled_clip,
)
from benchmarks.accuracy.tabletop import list_measures
from omni.batch.benchmark import run_benchmark
from omni.cluster.api import Cluster
from omni.errors import OmniError
from omni.evaluation.choices import FITTED_METHODS, Mode
from omni.evaluation.scores import Row
from omni.runtime.cores import count_usable_cores
from omni.runtime.files import remove
from omni.runtime.hashing import digest
from omni.storage.layout import RunPaths
from scripts.make_demo import CRF

__all__ = ["MARKERS", "SUITES", "Suite", "Workspace", "track_suite"]

PRESET = "cpu"
UNFITTED_METHODS = "track", "mft"
OCCLUSION_METRICS = "AJ", "delta_avg", "OA", "delta_reappeared", "delta_occluded"

DEMO = GeneratedClip("demo", 32, (192, 256), num_queries=256, crf=CRF)
"""The video of `make demo`."""

SHAKE = GeneratedClip("shake", 12, (288, 320), num_queries=256)
"""Fast, blurred objects, which get cutouts, and hide and reveal points within a few frames."""

CROWD = GeneratedClip("crowd", 48, (64, 80), num_queries=128)
"""A long shot in miniature: passers-by hide the points, which the camera also loses from view."""

SLOW = GeneratedClip("slow", 48, (128, 160), num_queries=128)
"""Slow motion with few key frames, between which there is shake, vibration and a passer-by."""

TABLETOP = GeneratedClip("tabletop", 24, (128, 160), num_queries=256)
"""An arm swaps two identical cups on a plain table, under moving shadows."""

CLOTH = GeneratedClip("cloth", 16, (1080, 1920), num_queries=128, crf=18, corners=True)
"""A waving cloth behind a passing ball, at the size of the videos that users bring."""

MARKERS = {
    "ball": ("Tossed ball", range(13)),
    "robot": ("Marker on a robot", range(160)),
    "board": ("Bent checkerboard", range(120, 240)),
    "zebrafish": ("Zebrafish", range(30)),
}
"""Titles and frames of real clips of distinct points. Their errors differ too much for a mean."""

REAL_TABLETOPS = {
    "coffee": list_measures(tilting=["kettle"], upright=["mug"], is_covered=False),
    "cups": list_measures(
        tilting=["left cup"], upright=["middle cup", "right cup"], is_covered=True
    ),
}
"""Measures of the real clips of objects that are handled on a plain table."""

FULL_LENGTH_CLIPS = """
    bike-packing breakdance camel dog gold-fish horsejump-high india libby paragliding-launch
    parkour
""".split()
DAVIS_CLIPS = sorted(
    [*FULL_LENGTH_CLIPS, "car-shadow", "drift-straight", "judo", "motocross-jump", "scooter-black"]
)


@dataclass(frozen=True)
class Workspace:
    """The folders and the cache policy of one check.

    Attributes:
        work: Folder for the clips and the runs.
        data: Folder of the datasets, or None for the generated clips alone.
        reuse: Last stage to keep even if other code computed it.
        settings: Overrides of the preset for all suites.
        code: Hash of the source code at the start of the check.
    """

    work: Path
    data: Path | None = None
    reuse: Reuse = "none"
    settings: tuple[str, ...] = ()
    code: str = field(default_factory=hash_sources)


@dataclass(frozen=True)
class Suite:
    """A group of clips whose scores are averaged.

    Attributes:
        name: Name of its folder, and on the command line.
        title: Name in the tables.
        generated: Its clip, unless it has `folders`.
        folders: Its dataset within the data folder, or the two that `assemble_full_length` joins.
        metrics: Keys of `figures.METRICS`.
        methods: Methods of `omni benchmark`.
        modes: Query modes.
        settings: Overrides of the preset.
        clips: Names of its clips in that dataset. A mean of other clips would not be comparable.
        num_seeds: Number of seeds, including 0, on which the noise is measured.
        variant_of: Name of an earlier suite with the same clip, whose preprocessing it shares.
        slow: Whether it belongs to the long form, although it needs no dataset.
        excerpt: The frames to score, if its clips are in the layout of `cut_excerpt` or `labeled`.
        labeled: Whether its two `folders` hold videos and their label maps.
    """

    name: str
    title: str
    generated: GeneratedClip | None = None
    folders: Sequence[str] = ()
    metrics: Sequence[str] = OCCLUSION_METRICS
    methods: Sequence[str] = FITTED_METHODS
    modes: Sequence[Mode] = ("given",)
    settings: Sequence[str] = ()
    clips: Sequence[str] = ()
    num_seeds: int = 6
    variant_of: str = ""
    slow: bool = False
    excerpt: range | None = None
    labeled: bool = False

    @property
    def in_short_form(self) -> bool:
        """Whether it is checked without the data folder."""
        return bool(self.generated) and not self.slow

    def locate_inputs(self, data: Path, clip: str) -> list[Path]:
        """Return the path of a clip in each of `folders`, given the data folder."""
        if self.labeled:
            videos, labels = self.folders
            return [data / videos / f"{clip}.mp4", data / labels / f"{clip}.npz"]
        return [data / folder / clip for folder in self.folders]


SUITES = (
    Suite("demo", "Demo, one window", DEMO),
    Suite(
        "two_windows",
        "Demo, two windows",
        DEMO,
        settings=["model.window=18"],
        variant_of="demo",
    ),
    # Tolerances scale with the resolution, so only this suite runs them as a GPU's preset does.
    Suite(
        "384_rows", "Fast objects, 384 rows", SHAKE, settings=["data.resolution=384"], num_seeds=12
    ),
    Suite(
        "long_shot",
        "Passers-by, three segments",
        CROWD,
        settings=[
            *("model.window=20", "sampling.num_tracks=800"),
            *("optim.steps=30", "optim.warm_start_steps=30"),
            *("objects.provider=none", "descriptors.provider=none"),
        ],
    ),
    Suite(
        "slow",
        "Slow, key frames",
        SLOW,
        settings=["data.resolution=128", "objects.provider=none", "descriptors.provider=none"],
        num_seeds=4,
    ),
    Suite("tabletop", "Tabletop", TABLETOP),
    Suite(
        "1080p",
        "Cloth, 1080p",
        CLOTH,
        metrics=("median px", "p90 px", "AJ"),
        methods=(*FITTED_METHODS, "track", "lk"),
        num_seeds=2,
        slow=True,
    ),
    Suite(
        "davis",
        "DAVIS",
        folders=["davis"],
        metrics=("AJ", "delta_avg", "OA", "TC", "delta_reappeared", "within 2 sigma"),
        methods=(*FITTED_METHODS, *UNFITTED_METHODS),
        modes=("first", "strided"),
        clips=DAVIS_CLIPS,
        num_seeds=2,
    ),
    Suite(
        "full_length",
        "DAVIS, last frame",
        folders=["davis", "davis_rest"],
        metrics=("last AJ", "last delta_avg", "last OA", "hidden ends"),
        modes=("first",),
        clips=FULL_LENGTH_CLIPS,
        num_seeds=2,
    ),
    Suite(
        "synthetic",
        "Synthetic",
        folders=["synthetic/dev"],
        metrics=(*OCCLUSION_METRICS, "within 2 sigma"),
        methods=(*FITTED_METHODS, *UNFITTED_METHODS),
        clips=("curtain", "dash", "fence", "stack", "tumble"),
        num_seeds=2,
    ),
    Suite(
        "animals",
        "Animal joints",
        folders=["real"],
        metrics=("delta_seg", "delta_3px"),
        methods=(*FITTED_METHODS, *UNFITTED_METHODS),
        clips=("camel", "dog", "horsejump-high"),
        num_seeds=2,
    ),
    *(
        Suite(
            name,
            title,
            folders=["markers"],
            metrics=("median px", "p90 px"),
            methods=("optimize", "dense", "track", "lk"),
            clips=[name],
            num_seeds=2,
            excerpt=frames,
        )
        for name, (title, frames) in MARKERS.items()
    ),
    *(
        Suite(
            name,
            name.capitalize(),
            folders=["video", "tabletop"],
            metrics=measures,
            clips=[name],
            num_seeds=2,
            excerpt=range(150),
            labeled=True,
        )
        for name, measures in REAL_TABLETOPS.items()
    ),
)


def track_suite(suite: Suite, workspace: Workspace, seed: int = 0) -> list[Row]:
    """Track the clips of a suite as far as they are not cached, and score them.

    Args:
        suite: Clips, methods and settings.
        workspace: Folders and cache policy.
        seed: Seed of the long tracks and the fit.

    Returns:
        The rows of `run_benchmark`, whose entry `tracks` is the full path of the prediction. The
        entry `dataset` is the folder of the clips, `code` has the hash of the source code behind
        each stage, and `reused` lists the stages that other code computed.

    Raises:
        OmniError: A dataset is missing, a clip failed, or the source code changed meanwhile.
    """
    out = _locate_runs(workspace.work, suite.name, seed, workspace.settings)
    dataset = _prepare_dataset(suite, workspace, seed)
    if original := _locate_original_runs(suite, workspace, seed):
        for run in original.glob("*/"):
            if RunPaths(run).is_run:
                copy_run(run, out / run.name)
    names = [suite.generated.scene] if suite.generated else suite.clips
    runs = [out / name for name in names]
    for run in runs:
        if discard_outdated(run, workspace.code, workspace.reuse):
            remove(out / "_clips")  # omni's code also unpacks the frames and the ground truth
    with watch_sources(runs, workspace.code):
        record = run_benchmark(
            [dataset],
            out,
            config=PRESET,
            overrides=["device=cpu", f"seed={seed}", *suite.settings, *workspace.settings],
            clips=names,
            methods=suite.methods,
            modes=suite.modes,
            cluster=Cluster(jobs=count_usable_cores()),
        )
    for name, reason in record["failed"].items():
        raise OmniError(f"the clip {name} of {suite.name} failed: {reason}")
    for row in record["results"]:
        hashes = read_hashes(out / row["clip"])
        reused = [stage for stage in row["seconds"] if hashes[stage] != workspace.code]
        row.update(tracks=out / row["tracks"], dataset=dataset, code=hashes, reused=reused)
    return record["results"]


def _prepare_dataset(suite: Suite, workspace: Workspace, seed: int) -> Path:
    if suite.generated:
        return suite.generated.write(workspace.work / "clips", seed)
    dataset, *rests = (workspace.data / folder for folder in suite.folders)
    if not rests and not suite.excerpt:
        return dataset
    folder = workspace.work / "clips" / suite.name
    for name in suite.clips:
        if suite.labeled:
            video, labels = suite.locate_inputs(workspace.data, name)
            cut_labeled_clip(video, labels, suite.excerpt, folder / name)
        elif suite.excerpt:
            cut_excerpt(dataset / name, suite.excerpt, folder / name)
        else:
            assemble_full_length(dataset / name, rests[0] / name, folder / name)
    return folder


def _locate_runs(work: Path, name: str, seed: int, settings: Sequence[str] = ()) -> Path:
    """Return a folder for each variant, because a run holds only one set of flows and one fit."""
    parts = name, f"seed{seed}" if seed else "", digest(*settings) if settings else ""
    return work / "-".join(filter(None, parts))


def _locate_original_runs(suite: Suite, workspace: Workspace, seed: int) -> Path | None:
    """Return the folder of the runs that a variant starts from, if it has any."""
    if workspace.settings:
        return _locate_runs(workspace.work, suite.name, seed)
    if suite.variant_of:
        return _locate_runs(workspace.work, suite.variant_of, seed)
    return _locate_runs(workspace.work, suite.name, 0) if seed and not suite.generated else None

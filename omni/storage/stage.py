"""The stages of a run, and the rule that tells whether a stored result is up to date.

A stage declares the stages that it reads, its settings and its version. Their hash is its *key*.
Every result is stored with its key, and is up to date if it is intact and its key is the current
one. A change thus outdates exactly the stages that depend on it. File dates play no part.

`omni.pipeline.runner` runs the stages in the order of their declarations. These name their
functions rather than importing them, because a run is checked and read without that code.

The key is kept next to the checksum of the result:

    arrays that are mapped into memory   manifest.json      `Store.stage`
    smaller arrays, in an .npz file      that file          `ArrayFile`, `WindowResults`
    the fit                              each checkpoint    `omni.field.loading`
    files in a public format             report.json        `record_output`
"""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, is_dataclass
from operator import attrgetter

from omni.config import Config
from omni.runtime.hashing import digest

_NEUTRAL_SETTINGS = {"checkpoint_seconds", "cuda_graphs", "workers"}
"""Settings that change no result, although the rest of their section does."""


@dataclass(frozen=True)
class Stage:
    """The declaration of a step whose result is stored in the run folder.

    Attributes:
        name: Name of its files, and of its entry in `report.json` if it has one.
        inputs: Stages whose results it reads.
        settings: Settings that it uses, such as "sampling.num_tracks", or whole sections.
        version: Version of its code. Raise it whenever the same inputs give another result.
        indirect: Settings that reach its key by way of the arguments, such as the selected frames.
        plan: Function of a preprocessing stage, which every command runs; see
            `omni.pipeline.job.Task`.
        run: Function of a later stage; see `omni.pipeline.method`. A stage with neither function
            is computed by the code that needs it.
        title: Name of the progress bar that starts with it. Later stages without one share it.
        commands: Commands that call `run`.
        option: Attribute of the request that must be set for that, if any.

    Examples:
        >>> stage = Stage("brightness", inputs=(FRAMES,), settings=("seed",))
        >>> stage.key({"frames": "a"}, Config()) == stage.key({"frames": "a"}, Config(threads=2))
        True
        >>> stage.key({"frames": "a"}, Config()) == stage.key({"frames": "b"}, Config())
        False
    """

    name: str
    inputs: tuple[Stage, ...] = ()
    settings: tuple[str, ...] = ()
    version: int = 1
    indirect: tuple[str, ...] = ()
    plan: str = ""
    run: str = ""
    title: str = ""
    commands: tuple[str, ...] = ("track", "optimize")
    option: str = ""

    def key(self, keys: Mapping[str, str], config: Config | None, *arguments: object) -> str:
        """Hash everything that determines the result.

        Args:
            keys: Keys of the stored results by stage name; see `Store.keys`. The key of any other
                input follows from its own declaration.
            config: Settings of the run. It may be None if the stage uses none.
            *arguments: JSON-serializable inputs from outside the run, such as the queries.
        """
        inputs = [keys[s.name] if s.name in keys else s.key(keys, config) for s in self.inputs]
        settings = [_read_setting(config, name) for name in self.settings]
        return digest(self.name, self.version, inputs, settings, arguments)

    def depends_on(self, setting: str) -> bool:
        """Return whether a setting, such as "optim.steps", can change the result."""
        if setting.rpartition(".")[2] in _NEUTRAL_SETTINGS:
            return False
        names = *self.settings, *self.indirect
        uses_it = any(f"{setting}.".startswith(f"{name}.") for name in names)
        return uses_it or any(stage.depends_on(setting) for stage in self.inputs)


def list_stages() -> list[Stage]:
    """List the stages of this module in the order of their declarations."""
    return [value for value in globals().values() if isinstance(value, Stage)]


def list_preprocessing() -> list[Stage]:
    """List the stages that have a `plan`, and whose results are in the store."""
    return [stage for stage in list_stages() if stage.plan]


def _read_setting(config: Config | None, name: str) -> object:
    value = attrgetter(name)(config)
    if not is_dataclass(value) or isinstance(value, type):
        return value
    return {key: entry for key, entry in asdict(value).items() if key not in _NEUTRAL_SETTINGS}


REPAIRS = "fill_flat_regions", "zero_static_background", "detect_overlays"
"""Settings of the section `flow` that switch its automatic repairs."""

_SELECTION = "resolution", "start", "stop", "stride", "frames", "region", "colorspace"
_TRACKER = (
    *("smoothing", "static_scene", "reconstruction", "small_motion"),
    *("membership", "rigid_objects", "redetection", "imported_tracks"),
)
_QUERY = "refinement", "small_objects", "color_check", "extrapolation"
_PROVIDER = "provider", "weights", "raft", "updates", "raft_resolution", "resolution"

# Preprocessing. The video, the masks and the names of the networks are arguments of these keys.
FIXED_PATTERN = Stage("fixed_pattern")
FRAMES = Stage(
    "frames",
    (FIXED_PATTERN,),
    ("data.remove_fixed_pattern",),
    indirect=tuple(f"data.{name}" for name in _SELECTION),
    version=2,
    plan="omni.pipeline.stages.frames:plan_frames",
    title="flow",
)
MASKS = Stage("masks", (FRAMES,), plan="omni.pipeline.stages.frames:plan_masks")
# Its result is an argument of the next two keys, so the same choice outdates nothing.
KEY_FRAMES = Stage(
    "key_frames",
    (FRAMES,),
    ("flow.key_frame_motion",),
    version=4,
    plan="omni.pipeline.stages.key_frames:plan_key_frames",
)
DESCRIPTORS = Stage(
    "descriptors",
    (FIXED_PATTERN,),
    ("data.remove_fixed_pattern", "descriptors.stride"),
    indirect=("descriptors", *KEY_FRAMES.settings, "effort"),
    version=2,
    plan="omni.pipeline.stages.descriptors:plan_descriptors",
)
FLOW = Stage(
    "flow",
    (FRAMES,),
    tuple(f"flow.{name}" for name in ("pairs", "max_gap", *REPAIRS)),
    indirect=(*(f"flow.{name}" for name in _PROVIDER), *KEY_FRAMES.settings, "effort"),
    version=5,
    plan="omni.pipeline.stages.flow:plan_flow",
)
EVIDENCE = Stage(
    "evidence",
    (FLOW, MASKS),
    ("flow.cycle_threshold", "flow.appearance_threshold"),
    plan="omni.pipeline.stages.consistency:plan_consistency",
)
CHAINED = Stage(
    "chained",
    (EVIDENCE,),
    indirect=("flow.chain",),
    plan="omni.pipeline.stages.consistency:plan_chained",
    title="objects",
)
EFFORT = Stage(
    "effort", (EVIDENCE,), indirect=("effort",), plan="omni.pipeline.stages.effort:plan_effort"
)
SURFACES = Stage(
    "surfaces",
    (EVIDENCE, EFFORT),
    indirect=("objects.provider", "objects.static_surfaces"),
    version=2,
    plan="omni.pipeline.stages.objects:plan_surfaces",
)
OBJECTS = Stage(
    "objects",
    (EVIDENCE, EFFORT, SURFACES),
    ("objects.limit",),
    indirect=("objects.provider",),
    version=9,
    plan="omni.pipeline.stages.objects:plan_objects",
)
GIVEN_OBJECTS = Stage("objects", (MASKS, FLOW), version=2)  # the key of OBJECTS if there are masks
# The objects with those that tracking can do without. They are computed when a command needs them.
LABELS = Stage(
    "labels",
    (EVIDENCE, SURFACES, OBJECTS),
    ("objects.limit",),
    plan="omni.pipeline.stages.objects:plan_labels",
)
CUTOUTS = Stage(
    "cutouts",
    (OBJECTS, EVIDENCE),
    ("objects.cutouts",),
    version=2,
    plan="omni.pipeline.stages.cutouts:plan_cutout_flow",
)
APPEARANCE = Stage(
    "appearance",
    (EVIDENCE, EFFORT, OBJECTS),
    ("descriptors.stride",),
    indirect=("descriptors", "sampling.tracker"),
    version=2,
    plan="omni.pipeline.stages.appearance:plan_appearance",
)

FOR_TRACKING_ONLY = CUTOUTS, APPEARANCE
"""Stages that an application leaves pending if it tracks no points."""

QUERY_INPUTS = (
    *(FRAMES, MASKS, DESCRIPTORS, FLOW, EVIDENCE, CHAINED),
    *(SURFACES, OBJECTS, CUTOUTS, APPEARANCE),
)
"""The preprocessing that queries read."""

# Caches of `Store.load_or_compute`, which adds the keys of `QUERY_INPUTS`.
GLOBAL_MOTION = Stage("motion")
STRUCTURE = Stage("structure", version=5)
VERIFICATION = Stage("verification")

# Another tracker. Its tracks may also come from a file, so their key is their checksum.
TRACKER = Stage("tracker", (FRAMES,), ("seed", "sampling.num_tracks"))
MATCHES = Stage(
    "matches",
    run="omni.pipeline.method:import_tracks",
    title="imported tracks",
    commands=("track", "fit", "optimize"),
    option="imports_tracks",
)

# Optimization. `omni.pipeline.stages.fit_key` adds the frames of the windows.
WINDOWS = Stage("windows", (EVIDENCE,), ("model.window",))
LONG_TRACKS = Stage(
    "long_tracks",
    (WINDOWS, CHAINED, DESCRIPTORS, SURFACES, OBJECTS, CUTOUTS, APPEARANCE, MATCHES),
    ("seed", "sampling.num_tracks", "sampling.tracker", *(f"tracking.{n}" for n in _TRACKER)),
    version=16,
    run="omni.pipeline.method:chain_flow",
    title="long tracks",
    commands=("track", "fit", "optimize"),
)
FIT = Stage(
    "fit",
    (LONG_TRACKS,),
    ("model", "sampling", "loss", "optim", "flow.cycle_threshold"),
    version=2,
    run="omni.pipeline.method:fit",
    title="fit",
    commands=("fit", "optimize"),
)

# Tracks of queries, without and with the fit.
UNFITTED_TRACKS = Stage(
    "chains",
    (*QUERY_INPUTS, LONG_TRACKS),
    ("data.fps", *(f"tracking.{name}" for name in _QUERY)),
    indirect=("output.grid", "output.frame"),
    version=12,
)
TRACKS = Stage(
    "tracks",
    (UNFITTED_TRACKS, FIT),
    ("output.source",),
    run="omni.pipeline.method:track_queries",
    title="tracks",
)
QUALITY = Stage("quality", (TRACKS,), version=7, run="omni.pipeline.method:assess_tracks")
PREVIEWS = Stage(
    "previews",
    (TRACKS,),
    ("output.grid", "output.render_side", "output.render_frames"),
    version=2,
    run="omni.pipeline.method:draw_previews",
    title="previews",
    option="previews",
)
DENSE = Stage(
    "dense",
    (TRACKS,),
    ("output.frame",),
    version=2,
    run="omni.pipeline.method:track_pixels",
    title="dense tracks",
    commands=("optimize",),
    option="dense",
)

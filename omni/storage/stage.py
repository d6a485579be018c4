"""The stages of a run, from the frames to the outputs; see `omni.storage.recipe`."""

from omni.storage.layout import DENSE_OPTIONS, IMPORT_OPTIONS
from omni.storage.recipe import Recipe, Stage


def list_stages() -> list[Stage]:
    """List the stages of this module, each after its inputs, and the preprocessing first."""
    declared = [value for value in globals().values() if isinstance(value, Stage)]
    declared.sort(key=lambda stage: not stage.is_preprocessing)
    return list({each: None for stage in declared for each in (*stage.sources, stage)})


def list_preprocessing() -> list[Stage]:
    """List the stages of `omni preprocess`, whose results are in the store."""
    return [stage for stage in list_stages() if stage.is_preprocessing]


REPAIRS = (
    *("fill_flat_regions", "zero_static_background", "detect_overlays", "pool_noise"),
    *("match_light", "align_jumps", "test_rest"),
)
"""Settings of the section `flow` that switch its automatic repairs."""

_SELECTION = "resolution", "start", "stop", "stride", "frames", "region", "colorspace", "span"
_TRACKER = (
    *("smoothing", "static_scene", "reconstruction", "small_motion"),
    *("membership", "rigid_objects", "redetection", "imported_tracks"),
)
_QUERY = "refinement", "small_objects", "color_check", "extrapolation"
_PROVIDER = "provider", "weights", "raft", "updates", "raft_resolution", "resolution"
_TRACKING_COMMANDS = "track", "fit", "optimize"

# Preprocessing. The video, the masks and the names of the networks are arguments of these keys.
FIXED_PATTERN = Recipe("fixed_pattern")
FRAMES = Stage(
    "frames",
    (FIXED_PATTERN,),
    ("data.remove_fixed_pattern",),
    version=2,
    indirect_settings=tuple(f"data.{name}" for name in _SELECTION),
    plan="omni.pipeline.stages.frames:plan_frames",
    title="flow",
)
MASKS = Stage(
    "masks", (FRAMES,), plan="omni.pipeline.stages.frames:plan_masks", options=("masks", "objects")
)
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
    version=2,
    indirect_inputs=(FRAMES, KEY_FRAMES),
    indirect_settings=("descriptors", *KEY_FRAMES.settings, "effort"),
    plan="omni.pipeline.stages.descriptors:plan_descriptors",
    prepared_after=(FRAMES,),
)
FLOW = Stage(
    "flow",
    (FRAMES,),
    tuple(f"flow.{name}" for name in ("pairs", "max_gap", *REPAIRS)),
    version=5,
    indirect_inputs=(KEY_FRAMES, DESCRIPTORS),  # the latter find the dissolves
    indirect_settings=(*(f"flow.{name}" for name in _PROVIDER), *KEY_FRAMES.settings, "effort"),
    plan="omni.pipeline.stages.flow:plan_flow",
)
EVIDENCE = Stage(
    "evidence",
    (FLOW, MASKS),
    ("flow.cycle_threshold", "flow.appearance_threshold"),
    indirect_inputs=(DESCRIPTORS,),
    plan="omni.pipeline.stages.consistency:plan_consistency",
)
CHAINED = Stage(
    "chained",
    (EVIDENCE,),
    indirect_settings=("flow.chain",),
    plan="omni.pipeline.stages.consistency:plan_chained",
    title="objects",
)
EFFORT = Stage(
    "effort",
    (EVIDENCE,),
    version=2,
    indirect_settings=("effort",),
    plan="omni.pipeline.stages.effort:plan_effort",
)
SURFACES = Stage(
    "surfaces",
    (EVIDENCE, EFFORT),
    version=2,
    indirect_inputs=(CHAINED,),
    indirect_settings=("objects.provider", "objects.static_surfaces"),
    plan="omni.pipeline.stages.objects:plan_surfaces",
    prepared_after=(MASKS, DESCRIPTORS),
)
OBJECTS = Stage(
    "objects",
    (EVIDENCE, EFFORT, SURFACES),
    ("objects.limit", "objects.complete_masks"),
    version=9,
    indirect_settings=("objects.provider",),
    plan="omni.pipeline.stages.objects:plan_objects",
)
GIVEN_OBJECTS = Recipe("objects", (MASKS, FLOW), version=2)  # the key of OBJECTS if there are masks
# The objects with those that tracking can do without.
LABELS = Stage(
    "labels",
    (EVIDENCE, SURFACES, OBJECTS),
    ("objects.limit", "objects.complete_masks"),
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
    version=2,
    indirect_settings=("descriptors", "sampling.tracker"),
    plan="omni.pipeline.stages.appearance:plan_appearance",
    prepared_after=(EFFORT,),
)

# The flow across the start of a span. Later keys follow it through EVIDENCE, so raise that version.
SEAM = Stage("seam", (EVIDENCE, CHAINED), plan="omni.pipeline.spans.seams:plan_seam")

FOR_TRACKING_ONLY = CUTOUTS, APPEARANCE
"""Stages that an application leaves pending if it tracks no points."""

QUERY_INPUTS = (
    *(FRAMES, MASKS, DESCRIPTORS, FLOW, EVIDENCE, CHAINED),
    *(SURFACES, OBJECTS, CUTOUTS, APPEARANCE),
)
"""The preprocessing that queries read."""

# Caches of `Store.load_or_compute`, which adds the keys of `QUERY_INPUTS`.
GLOBAL_MOTION = Recipe("motion")
STRUCTURE = Recipe("structure", version=5)
VERIFICATION = Recipe("verification")

# Another tracker. Its tracks may also come from a file, so their key is their checksum.
TRACKER = Recipe("tracker", (FRAMES,), ("seed", "sampling.num_tracks"))
MATCHES = Stage(
    "matches",
    indirect_inputs=(*QUERY_INPUTS, TRACKER, VERIFICATION),
    plan="omni.pipeline.stages.importing:plan_matches",
    title="imported tracks",
    only_in=_TRACKING_COMMANDS,
    requires=("imports_tracks",),
    options=IMPORT_OPTIONS,
)

# Optimization. `omni.pipeline.motion.fit_key` adds the frames of the windows.
WINDOWS = Recipe("windows", (EVIDENCE,), ("model.window",))
LONG_TRACKS = Stage(
    "long_tracks",
    (WINDOWS, CHAINED, DESCRIPTORS, SURFACES, OBJECTS, CUTOUTS, APPEARANCE, MATCHES),
    ("seed", "sampling.num_tracks", "sampling.tracker", *(f"tracking.{n}" for n in _TRACKER)),
    version=18,
    indirect_inputs=(GLOBAL_MOTION, STRUCTURE),
    plan="omni.pipeline.stages.optimization:plan_long_tracks",
    title="long tracks",
)
FIT = Stage(
    "fit",
    (LONG_TRACKS,),
    ("model", "sampling", "loss", "optim", "flow.cycle_threshold"),
    version=3,
    indirect_inputs=(LABELS,),  # a label of the dense tracks is checked first
    plan="omni.pipeline.stages.optimization:plan_fit",
    title="fit",
    only_in=("fit", "optimize"),
)

# The tracking of any query, without and with the fit.
QUERIES = Recipe(
    "queries",
    (*QUERY_INPUTS, LONG_TRACKS),
    ("data.fps", *(f"tracking.{name}" for name in _QUERY)),
    version=16,
)
FITTED_QUERIES = Recipe("fitted_queries", (QUERIES, FIT), ("output.source",))

# Outputs. `omni.pipeline.outputs.files:OutputFile` has the arguments of their keys.
UNFITTED_TRACKS = Stage(
    "chains",
    (QUERIES,),
    indirect_settings=("output.grid", "output.frame"),
    plan="omni.pipeline.outputs.track_files:plan_unfitted_tracks",
    title="tracks",
    only_in=("track",),
    options=("queries", "points"),
    prepared_after=QUERY_INPUTS,
)
TRACKS = Stage(
    "tracks",
    (FITTED_QUERIES,),
    indirect_settings=UNFITTED_TRACKS.indirect_settings,
    plan="omni.pipeline.outputs.track_files:plan_tracks",
    title="tracks",
    only_in=("optimize",),
    options=UNFITTED_TRACKS.options,
    prepared_after=(LONG_TRACKS,),
)
QUALITY = Stage(
    "quality",
    (FITTED_QUERIES,),
    version=7,
    indirect_inputs=(UNFITTED_TRACKS, TRACKS),  # they only save time
    plan="omni.pipeline.outputs.summary:plan_summary",
    only_in=("track", "optimize"),
)
OVERLAY = Stage(
    "overlay",
    (FITTED_QUERIES,),
    ("output.grid",),
    indirect_inputs=QUALITY.indirect_inputs,
    plan="omni.pipeline.outputs.preview_files:plan_overlay",
    title="previews",
    only_in=QUALITY.only_in,
    requires=("previews",),
)
FIELD_VIDEO = Stage(
    "field_video",
    (FIT,),
    ("data.fps", "output.render_side", "output.render_frames"),
    plan="omni.pipeline.outputs.preview_files:plan_field_video",
    only_in=("optimize",),
    requires=("previews",),
)
PLATE = Stage(
    "plate",
    (FRAMES,),
    ("data.fps",),
    plan="omni.pipeline.outputs.preview_files:plan_plate",
    only_in=QUALITY.only_in,
    requires=("previews",),
)
DENSE = Stage(
    "dense",
    (FITTED_QUERIES,),
    ("output.frame",),
    version=2,
    plan="omni.pipeline.outputs.track_files:plan_dense_tracks",
    title="dense tracks",
    only_in=("optimize",),
    requires=("dense",),
    options=("dense", *DENSE_OPTIONS),
)
DENSE_VIDEO = Stage(
    "dense_video",
    (DENSE,),
    plan="omni.pipeline.outputs.preview_files:plan_dense_video",
    requires=("dense", "previews"),
)

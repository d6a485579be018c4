"""The type, default, range and description of every setting."""

from dataclasses import field
from typing import Annotated, Literal

from pydantic import BeforeValidator, Field, StrictBool

from omni.config.switches import Switch
from omni.config.validation import Float, Int, settings_section
from omni.runtime.limits import MAX_FPS

__all__ = [
    "ColorSpace",
    "Config",
    "DataConfig",
    "DescriptorConfig",
    "FlowConfig",
    "LossConfig",
    "ModelConfig",
    "ObjectConfig",
    "OptimConfig",
    "OutputConfig",
    "SamplingConfig",
    "Term",
    "TrackSource",
    "TrackingConfig",
]

ColorSpace = Literal["auto", "display", "linear"]
TrackSource = Literal["fused", "field"]

_NULL_AS_NONE = BeforeValidator(lambda value: "none" if value is None else value)
"""Accepts YAML's `null` for the choice "none"."""


@settings_section()
class Term:
    """Weight schedule of a loss term: 0 before `begin`, a linear ramp, constant after `end`.

    In YAML files and `--set`, a bare number specifies a constant weight.
    """

    weight: Float = 0.0
    """Final weight."""
    begin: Float = 0.0
    """Start of the ramp, as a fraction of the optimization steps."""
    end: Float = 0.0
    """End of the ramp, as a fraction of the optimization steps."""


@settings_section("data.")
class DataConfig:
    """Frame selection and processing resolution."""

    resolution: Annotated[Int, Field(ge=0, le=1 << 16)] = 384
    """Short side of the processed frames in pixels; 0 keeps the original size."""
    start: Annotated[Int, Field(ge=0, le=1 << 40)] = 0
    """Index of the first frame to read, counted from 0."""
    stop: Annotated[Int, Field(ge=0, le=1 << 40)] = 0
    """Index of the frame to stop before; 0 reads to the end."""
    stride: Annotated[Int, Field(ge=1, le=1 << 20)] = 1
    """Step between the frames that are read; 2 reads every second frame."""
    frames: str = ""
    """Frame numbers to read, as in the file names: 1001-1096, or 1001-1096x2 for every second
    frame. Empty reads all frames."""
    region: str = ""
    """Crop to process, as x,y,width,height in pixels. Empty processes the full frame."""
    colorspace: ColorSpace = "auto"
    """Encoding of input with more than 8 bits: display (gamma-encoded) or linear (scene-linear).
    auto treats EXR and HDR images as linear, and converts HDR and wide-gamut video to sRGB."""
    fps: Annotated[Float, Field(ge=0, lt=MAX_FPS)] = 0.0
    """Capture rate in frames per second, for image sequences or slow motion, such as 240 or 1/3600;
    0 uses the rate stored in the video."""
    span: Annotated[Int, Field(ge=8, le=1 << 20)] = 240
    """Number of frames in a span, the unit in which a long video is computed, stored and finished.
    A video of up to 1.5 times as many frames is not divided."""
    remove_fixed_pattern: Annotated[Literal["auto", True, False], Switch("Fixed layer")] = "auto"
    """Remove detail that stays in place while the image moves, such as a sensor's pattern,
    projected dots or a fine fence. auto spares what may be static ground under moving light or
    haze."""


@settings_section("flow.")
class FlowConfig:
    """Optical flow between frame pairs, and its consistency checks."""

    provider: str = "auto"
    """Optical flow method: dis, raft, search (a fast, coarse DIS), or a plugin name. auto selects
    raft on a GPU or if `weights` is set, and dis on a CPU or if RAFT cannot be downloaded."""
    weights: str = ""
    """Path of a RAFT checkpoint from its authors or from torchvision, .pth or .safetensors. The
    size is detected from the file. Empty downloads torchvision's weights."""
    raft: Literal["large", "small"] = "large"
    """Size of the torchvision RAFT model to use if `weights` is empty."""
    updates: Annotated[Int, Field(ge=1, le=1000)] = 12
    """Number of RAFT iterations per frame pair. Run time is proportional to it. With too few, RAFT
    can miss a large motion, and the wrong tracks may still have a small sigma."""
    raft_resolution: Annotated[Int, Field(ge=16, le=4096)] = 480
    """Short side of RAFT's input in pixels. Smaller frames are enlarged, by at most a factor of 2.
    Memory grows with the fourth power."""
    resolution: Annotated[Int, Field(ge=0, le=1 << 16)] = 0
    """Short side in pixels at which DIS runs and flow is refined, at least data.resolution; 0 uses
    data.resolution."""
    key_frame_motion: Annotated[Float, Field(ge=0, le=1e3), Switch("Key frames", off="0")] = 12.0
    """Distance that an object may travel between two key frames, in pixels at a short side of at
    most 256. The expensive stages run only on key frames. Larger is faster; 0 keeps every frame."""
    pairs: Literal["sparse", "log", "exhaustive"] = "sparse"
    """Frame pairs to compute flow for, in both directions. sparse: gaps 1, 4, 16, ... up to
    max_gap. log: gaps 1, 2, 4, ..., at twice the time and disk space. exhaustive: all pairs."""
    max_gap: Annotated[Int, Field(ge=1, le=1 << 20)] = 32
    """Longest gap between paired frames, in key frames. Ignored if flow.pairs is exhaustive."""
    workers: Annotated[Int, Field(ge=0, le=1024)] = 0
    """Largest number of frame pairs that are computed at once; 0 allows one per core."""
    cycle_threshold: Annotated[Float, Field(ge=1e-3, le=1e3)] = 1.5
    """Largest forward-backward error of a reliable correspondence, in processing pixels."""
    appearance_threshold: Annotated[Float, Field(ge=0, le=0.99)] = 0.0
    """Minimum cosine similarity of DINOv2 features for flow over 3 or more frames; 0 disables the
    filter."""
    chain: StrictBool = False
    """Supervise the fit with chained adjacent flow where direct flow is unreliable. Requires
    flow.pairs=exhaustive."""
    fill_flat_regions: Annotated[StrictBool, Switch("Flat regions")] = True
    """Move enclosed regions of one color with their outlines. Switch it off if such an outline is
    that of a shadow, a light or a window."""
    zero_static_background: Annotated[StrictBool, Switch("Static background")] = True
    """Set the flow to zero on the unchanged background of a static camera, and run DIS only
    around what changes. Switch it off for very faint, slow motion."""
    detect_overlays: Annotated[StrictBool, Switch("Overlays")] = True
    """Treat uniform regions that never change as bars or logos, which rest and hide the scene."""
    pool_noise: Annotated[StrictBool, Switch("Noisy frames")] = True
    """Give very noisy frames one affine motion, wherever it matches them as well as flow does."""
    match_light: Annotated[StrictBool, Switch("Moving light")] = True
    """Remove patches of light that move over the ground, before flow would follow them."""
    align_jumps: Annotated[StrictBool, Switch("Jumps")] = True
    """Start the flow across a jump of the camera from an alignment of the two frames."""
    test_rest: Annotated[StrictBool, Switch("Rest test")] = True
    """Look for moving grain in a plain area, before any step assumes that it rests."""


@settings_section("descriptors.")
class DescriptorConfig:
    """Pretrained features, from which the appearance model of the video is learned."""

    provider: Annotated[Literal["auto", "dinov2", "dinov2-base", "none"], _NULL_AS_NONE] = "auto"
    """Feature extractor, which is used together with ResNet-18. auto selects dinov2, or none if its
    weights cannot be downloaded. With none, lost points are sought only by their colors."""
    weights: str = ""
    """Path of a DINOv2 checkpoint without registers, .pth or .safetensors. Empty downloads the
    published weights."""
    stride: Annotated[Int, Field(ge=1, le=1 << 20)] = 1
    """Step between the key frames whose features are computed. Points are re-detected in those,
    and follow the flow in between. The filter flow.appearance_threshold requires 1."""


@settings_section("objects.")
class ObjectConfig:
    """Segmentation of moving objects, which are then also tracked without their background."""

    provider: Annotated[Literal["auto", "sam2", "none"], _NULL_AS_NONE] = "auto"
    """Segmentation network. auto selects sam2, and continues without automatic objects if its
    weights cannot be downloaded. none disables segmentation and per-object tracking."""
    limit: Annotated[Int, Field(ge=1, le=254)] = 8
    """Largest number of automatic objects at a time. Large, fast ones come first."""
    cutouts: Annotated[Int, Field(ge=0, le=254), Switch("Cutouts", off="0")] = 2
    """Average number of objects per frame that get their own optical flow, which takes about half
    as long as that of the whole frame. Those with the least reliable flow come first."""
    static_surfaces: Annotated[StrictBool, Switch("Static surfaces")] = True
    """Find plain surfaces that do not move, such as a table, and keep their points in place under
    shadows and beside passing objects. Given masks switch this off."""
    complete_masks: Annotated[StrictBool, Switch("Mask completion")] = True
    """Add to automatic masks the limbs that they have missed, where the background is known."""


@settings_section("model.")
class ModelConfig:
    """Architecture of the bijections and the canonical volume."""

    window: Annotated[Int, Field(ge=4, le=1000)] = 100
    """Largest number of key frames that share one volume. Longer shots are split into overlapping
    windows, and so are wide pans and scenes in which many surfaces appear or deform. The long
    tracks are chained window by window too, and continue through the whole shot."""
    bands: Annotated[Int, Field(ge=1, le=32)] = 12
    """Largest number of depth bands per window. Each holds an object or a group of surfaces that
    move together."""
    band_knots: Annotated[Int, Field(ge=2, le=7)] = 3
    """Number of depth knots of a band whose motion is not that of a plane."""
    samples: Annotated[Int, Field(ge=2, le=256)] = 4
    """Samples per ray, at most one per depth knot. Empty space is skipped."""
    conditioner: Literal["grid", "mlp"] = "grid"
    """Conditioner of the coupling layers: a grid per frame, or the MLP of OmniMotion. Wide MLPs
    need lower learning rates, as in the omnimotion preset."""
    grid_nodes: Annotated[Int, Field(ge=2, le=256)] = 32
    """Nodes per side of the finest conditioner grid."""
    couplings: Annotated[Int, Field(ge=2, le=64)] = 6
    """Number of coupling layers with an MLP; they transform x, y and depth in turn."""
    hidden: Annotated[Int, Field(ge=1, le=4096)] = 64
    """Hidden width of a conditioner MLP."""
    layers: Annotated[Int, Field(ge=1, le=64)] = 2
    """Number of hidden layers of a conditioner MLP."""
    octaves: Annotated[Int, Field(ge=0, le=16)] = 4
    """Octaves in the positional encoding of a conditioner MLP."""
    code_dim: Annotated[Int, Field(ge=1, le=4096)] = 32
    """Dimension of the per-frame latent code of a conditioner MLP."""
    volume: Literal["voxels", "hash"] = "voxels"
    """Canonical volume: a voxel grid, or a hash grid with an MLP, which uses tiny-cuda-nn on CUDA
    if it is installed."""
    hash_levels: Annotated[Int, Field(ge=1, le=32)] = 8
    """Number of resolution levels of the hash grid."""
    hash_log2_size: Annotated[Int, Field(ge=3, le=28)] = 17
    """Base-2 logarithm of the maximum entries per level of the hash grid."""
    hash_hidden: Annotated[Int, Field(ge=1, le=4096)] = 32
    """Hidden width of the hash grid's MLP."""


@settings_section("sampling.")
class SamplingConfig:
    """Supervision of the fit. Each step draws rays from every frame of a window.

    The numbers of rays apply at a short side of 256 processing pixels, and grow with its square.
    """

    num_tracks: Annotated[Int, Field(ge=1, le=1 << 20)] = 6000
    """Largest number of long tracks that start in a window. Queries are interpolated between
    them."""
    tracker: Literal["full", "chains"] = "full"
    """Source of the long tracks. full is the complete tracker, with scene reconstruction,
    re-detection and cutouts; chains only links flows, as OmniMotion does."""
    held_out: Annotated[Float, Field(ge=0, le=0.9)] = 0.05
    """Fraction of the long tracks that are excluded from initialization and training, and on which
    the field is validated."""
    track_rays: Annotated[Int, Field(ge=1, le=1 << 20)] = 128
    """Rays per frame and step that long tracks supervise, at any frame gap."""
    flow_rays: Annotated[Int, Field(ge=1, le=1 << 20)] = 32
    """Rays per frame and step that optical flow supervises."""
    color_rays: Annotated[Int, Field(ge=1, le=1 << 20)] = 768
    """Rays per frame and step of the photometric loss."""
    mining: Annotated[Float, Field(ge=0, le=1)] = 0.5
    """Fraction of the rays that are drawn in proportion to their error (hard example mining)."""


@settings_section("loss.")
class LossConfig:
    """Weight schedules of the loss terms."""

    flow: Term = Term(1.0)
    """Error between predicted and measured correspondences."""
    photometric: Term = Term(100.0)
    """Error between rendered and observed colors."""
    acceleration: Term = Term(0.1)
    """Second temporal difference of the 3D trajectories."""
    smoothness: Term = Term(0.5)
    """Differences between adjacent nodes of the conditioner grids."""
    depth: Term = Term(1.0)
    """Rendering weight away from each pixel's pseudo-depth."""
    distortion: Term = Term(0.2, 0.3, 0.8)
    """Spread of the rendering weights along a ray."""


@settings_section("optim.")
class OptimConfig:
    """Optimizer, early stopping and checkpoints."""

    warm_start_steps: Annotated[Int, Field(ge=0, le=1 << 40)] = 200
    """Number of steps per window that fit the bijections to the long tracks before rendering."""
    steps: Annotated[Int, Field(ge=1, le=1 << 40)] = 100
    """Maximum number of rendering steps per window."""
    lr_warm_start: Annotated[Float, Field(ge=0, le=10)] = 0.1
    """Learning rate of the couplings in the warm start; in cells of the finest grid."""
    lr_bijection: Annotated[Float, Field(ge=0, le=10)] = 0.01
    """Learning rate of the couplings during rendering."""
    lr_volume: Annotated[Float, Field(ge=0, le=10)] = 0.02
    """Learning rate of the canonical volume."""
    evaluate_every: Annotated[Int, Field(ge=1, le=1 << 40)] = 50
    """Steps between evaluations on the held-out tracks."""
    patience: Annotated[Int, Field(ge=0, le=1 << 40)] = 2
    """Number of evaluations without improvement after which the fit stops, counted once every loss
    has its final weight; 0 disables early stopping."""
    checkpoint_seconds: Annotated[Float, Field(ge=0, le=1e9)] = 60.0
    """Seconds between checkpoints."""
    cuda_graphs: StrictBool = True
    """Run each step as a CUDA graph, which saves most kernel launches. Switch it off if a capture
    fails; the fit resumes from its checkpoint."""


@settings_section("tracking.")
class TrackingConfig:
    """Long tracks and queries. Changing `smoothing` or a setting after it repeats the fit."""

    refinement: Annotated[StrictBool, Switch("Patch alignment")] = True
    """Refine tracks to a fraction of a pixel in the original frames, which needs the video."""
    small_objects: Annotated[StrictBool, Switch("Small objects")] = True
    """During refinement, follow markers, balls and other small objects that optical flow misses."""
    color_check: Annotated[StrictBool, Switch("Color check")] = True
    """Report a point as lost where its colors contradict those of its query. During refinement,
    fine details are compared in the original frames."""
    extrapolation: Annotated[StrictBool, Switch("Extrapolation")] = True
    """Raise sigma where no texture measures the motion, and keep the field from moving a plain
    area that rests."""
    smoothing: Annotated[Float, Field(ge=1e-3, le=1e3)] = 0.2
    """Weight of the acceleration penalty on long tracks. Larger values remove more jitter but
    round off sharp turns."""
    static_scene: Annotated[StrictBool, Switch("Static scene")] = True
    """Let a point move with the static scene, or rest, if its colors favor that over its flow."""
    reconstruction: StrictBool = True
    """Reconstruct the static scene to track background points through occlusions. If false, the
    background is modeled by global affine motion, which is faster but ignores parallax."""
    small_motion: Annotated[StrictBool, Switch("Creep and vibration")] = True
    """Keep the creep and the vibration of a point that otherwise moves with the static scene."""
    membership: Annotated[StrictBool, Switch("Membership")] = True
    """Hide a point where the masks put it clearly off its own object or surface."""
    rigid_objects: Annotated[StrictBool, Switch("Rigid carrying")] = True
    """Move the lost points of a rigid object with its outline."""
    redetection: Annotated[StrictBool, Switch("Re-detection")] = True
    """Find lost points again, by the appearance that is learned from the video or else by color."""
    imported_tracks: Annotated[StrictBool, Switch("Imported tracks")] = True
    """Use the tracks of --matches or --tracker. If false, the run keeps them but ignores them."""


@settings_section("output.")
class OutputConfig:
    """Tracks and videos that `omni optimize` writes."""

    source: TrackSource = "fused"
    """Source of the tracks. fused interpolates the long tracks and combines them with the fitted
    field; field uses only the field."""
    grid: Annotated[Int, Field(ge=1, le=1 << 16)] = 16
    """Spacing of the default query grid in original pixels. It is widened for videos with several
    shots and, if left at 16, for more than 4 million positions (500 frames of 1080p)."""
    frame: Annotated[Int, Field(ge=0, le=1 << 40)] = 0
    """Frame of the default query grid, as an index from 0 into the frames that are read."""
    chunk: Annotated[Int, Field(ge=16, le=1 << 24)] = 8192
    """Number of points evaluated per batch. Lower it to save memory."""
    render_side: Annotated[Int, Field(ge=16, le=1 << 14)] = 1080
    """Largest short side of the panels of `field.mp4`, which otherwise have the processing size."""
    render_frames: Annotated[Int, Field(ge=1, le=1 << 20)] = 60
    """Maximum number of evenly spaced frames in `field.mp4`."""


@settings_section()
class Config:
    """All settings of a run.

    Instances are immutable; derive new ones with `load_config` or `dataclasses.replace`. A value of
    the wrong type or out of range raises `OmniError`.
    """

    seed: Int = 0
    """Seed for all random number generators."""
    device: str = "auto"
    """Compute device: auto, cpu, cuda, cuda:N or mps."""
    threads: Annotated[Int, Field(ge=0, le=1024)] = 0
    """CPU cores for all stages and queries; 0 uses as many as PyTorch does by default."""
    disk_gb: Annotated[Float, Field(ge=0, le=1e9)] = 0.0
    """Disk budget of a long video's run in GB; 0 sets none. Beyond it, the oldest frames and flow
    are deleted, and computed again from the video when they are needed. All results stay."""
    effort: Literal["auto", "full"] = "full"
    """Where the expensive work is done. auto sharpens DIS flow where it is rough, and runs the
    networks where and when flow loses a subject. full does all of it in every frame."""
    data: DataConfig = field(default_factory=DataConfig)
    flow: FlowConfig = field(default_factory=FlowConfig)
    descriptors: DescriptorConfig = field(default_factory=DescriptorConfig)
    objects: ObjectConfig = field(default_factory=ObjectConfig)
    model: ModelConfig = field(default_factory=ModelConfig)
    sampling: SamplingConfig = field(default_factory=SamplingConfig)
    loss: LossConfig = field(default_factory=LossConfig)
    optim: OptimConfig = field(default_factory=OptimConfig)
    tracking: TrackingConfig = field(default_factory=TrackingConfig)
    output: OutputConfig = field(default_factory=OutputConfig)

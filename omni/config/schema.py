"""The one typed schema of every setting: its default and its meaning live here alone."""

from dataclasses import dataclass, field
from typing import Literal

from omni.config.merging import Shorthand

__all__ = [
    "ColorSpace",
    "Config",
    "DataConfig",
    "DescriptorConfig",
    "FlowConfig",
    "LossConfig",
    "ModelConfig",
    "OptimConfig",
    "OutputConfig",
    "RenderConfig",
    "SamplingConfig",
    "Term",
    "TrackSource",
    "TrackingConfig",
]

ColorSpace = Literal["auto", "display", "linear"]
TrackSource = Literal["fused", "field"]


@dataclass(frozen=True)
class Term(Shorthand):
    """Weight of one loss term: 0 before `begin`, then a linear ramp, constant from `end` on."""

    weight: float = 0.0
    """final weight"""
    begin: float = 0.0
    """start of the ramp, fraction of the run"""
    end: float = 0.0
    """end of the ramp, fraction of the run"""


@dataclass(frozen=True)
class DataConfig:
    """Which frames are read, and at which size they are processed."""

    resolution: int = 384
    """short side of the processing resolution in pixels; 0 keeps the original, small or large"""
    start: int = 0
    """first frame read"""
    stop: int = 0
    """frame to stop before; 0 reads to the end"""
    stride: int = 1
    """read every stride-th frame"""
    frames: str = ""
    """read only frames of these numbers, as in file names: 1001-1096, 1001-1096x2; empty: all"""
    region: str = ""
    """process only this part of the frames: x,y,width,height in pixels; empty: all"""
    colorspace: ColorSpace = "auto"
    """of more than 8 bits; linear: proportional to light; auto: EXR and HDR are"""
    fps: float = 0.0
    """frames per second of the footage, also of slow motion; 0: as it says itself"""


@dataclass(frozen=True)
class FlowConfig:
    """Pairwise correspondences."""

    provider: str = "auto"
    """dis, raft, gmflow, mixed (DIS and RAFT, or the network in `weights`), mixed-gmflow, search (a
    fast, rough DIS), or a plugin's name; auto: mixed on CUDA or if `weights` is set, else dis"""
    weights: str = ""
    """RAFT (the authors' or torchvision's) or GMFlow checkpoint, .pth or .safetensors; network and
    size are detected from the file; empty: download the published weights"""
    raft: Literal["large", "small"] = "large"
    """which of torchvision's RAFT models to use when `weights` is empty"""
    updates: int = 12
    """RAFT's recurrent updates per frame pair; its run time is proportional to this"""
    resolution: int = 0
    """short side of the frames that flow is found on, at least data.resolution; 0: the same"""
    pairs: Literal["sparse", "log", "exhaustive"] = "sparse"
    """sparse: gaps 1, 4, 16, ... max_gap in both directions; log: 1, 2, 4, ..., in twice the time
    and space; exhaustive: all ordered pairs"""
    max_gap: int = 32
    """longest gap in frames, unless exhaustive"""
    workers: int = 0
    """threads computing dis flow; 0: one per core"""
    cycle_threshold: float = 1.5
    """forward-backward error (pixels) up to which a correspondence is reliable"""
    appearance_threshold: float = 0.0
    """minimum cosine similarity of DINOv2 features for flow over 3 or more frames; 0: no filter"""
    chain: bool = False
    """supervise the fit with chained adjacent flow where direct flow is unreliable; requires
    exhaustive pairs"""


@dataclass(frozen=True)
class DescriptorConfig:
    """What parts of objects look like, by which lost points are found again."""

    provider: Literal["auto", "dinov2", "dinov2-base", "none"] = "auto"
    """auto: dinov2, or none if its weights cannot be downloaded; dinov2-base re-detects more
    points and takes three times as long"""
    weights: str = ""
    """local DINOv2 checkpoint without registers (.pth or .safetensors); empty: download"""


@dataclass(frozen=True)
class ModelConfig:
    """Bijections and canonical volume (sizes as in docs/method.md)."""

    couplings: int = 3
    """Real-NVP affine couplings, each changing one axis"""
    hidden: int = 64
    """width of the coupling networks"""
    layers: int = 2
    """hidden layers of a coupling network that see the frame code"""
    octaves: int = 4
    """octaves of the positional encoding of the two kept coordinates"""
    scale_bound: float = 0.5
    """bound of a coupling's log-scale"""
    code_dim: int = 32
    """width of the frame code"""
    planes: int = 24
    """evenly spaced depths with an affine motion per frame of their own; 0: none"""
    canonical_hidden: int = 32
    """width of the canonical network"""
    grid_levels: int = 5
    """levels of the canonical grid"""
    grid_log2_size: int = 15
    """log2 of the most entries of one level; larger levels are hashed"""
    surface: int = 192
    """cells per axis of the per-frame layer map, which is used if render.samples is 1"""


@dataclass(frozen=True)
class RenderConfig:
    """Samples along a ray. Depth runs from 0 (near) to 2 (far)."""

    samples: int = 1
    """stratified samples per ray over the whole depth range; 1: sample the visible motion layer"""
    occlusion_margin: float = 0.1
    """depth in front of a point within which density does not occlude it"""


@dataclass(frozen=True)
class SamplingConfig:
    """How a batch of correspondences is drawn."""

    pairs: int = 32
    """frame pairs per step"""
    points: int = 32
    """points per pair"""
    tracks: float = 0.25
    """share of pairs drawn from integrated chains and imported tracks, at any gap"""
    mining: float = 0.3
    """share of points drawn where the running residual is large"""
    adjacent: float = 0.0
    """fraction of the flow pairs reserved for adjacent frames; the others cover all gaps evenly"""
    gap_start: int = 0
    """frame-gap curriculum: longest gap at the first step, which grows to the longest stored gap
    halfway through the fit; 0: no curriculum"""
    occluded_gap: int = 0
    """longest frame gap at which reliable flow of occluded points enters the flow loss"""
    held_out: float = 0.05
    """share of reliable correspondences never trained on"""


@dataclass(frozen=True)
class LossConfig:
    """Weights of the terms of `omni.field.objective` by name, each ramped (see docs/method.md)."""

    flow: Term = Term(1.0)
    """rendered against measured correspondence"""
    flow_penalty: Literal["robust", "l1"] = "robust"
    """robust: pseudo-Huber penalty of the residual divided by its sigma; l1: absolute pixels"""
    flow_difference: Term = Term()
    """rendered against measured flow differences between random pairs of points"""
    photometric: Term = Term(5.0)
    """rendered against observed colour"""
    photometric_difference: Term = Term()
    """rendered against observed color differences between random pairs of points"""
    constancy: Term = Term(4.0, 0.2, 0.3)
    """the picture around a visible point against that around where it is taken"""
    acceleration: Term = Term()
    """second difference of 3D trajectories"""
    distortion: Term = Term()
    """compactness of weights along the ray (mip-NeRF 360)"""
    depth_range: Term = Term(1.0)
    """mapped samples outside the depth range"""


@dataclass(frozen=True)
class OptimConfig:
    """The optimisation loop."""

    steps: int = 600
    """longest run"""
    lr_mapping: float = 3e-3
    """learning rate of the couplings"""
    lr_code: float = 3e-3
    """learning rate of the frame code"""
    lr_canonical: float = 1e-2
    """learning rate of the canonical volume"""
    lr_motion: float = 2e-4
    """learning rate of the planes' motion, or of the global one where there are no planes"""
    warmup: int = 50
    """steps of linear warm-up"""
    clip: float = 1.0
    """largest gradient norm of the couplings; 0: none"""
    betas: tuple[float, float] = (0.9, 0.99)
    """Adam"""
    evaluate_every: int = 120
    """steps between held-out evaluations"""
    patience: int = 8
    """held-out evaluations without improvement after which the fit stops; 0: never stop early"""
    checkpoint_seconds: float = 60.0
    """seconds between checkpoints"""


@dataclass(frozen=True)
class TrackingConfig:
    """Track prediction. Changing these settings repeats neither preprocessing nor the fit."""

    confidence_threshold: float = 0.3
    """Confidence above which a point is flagged visible. Ignored if output.source is field."""
    visibility_threshold: float = 0.8
    """Visibility probability above which a point is flagged visible even at low confidence; 1
    disables this rule. Ignored if output.source is field."""
    smoothing: float = 0.2
    """Weight of the acceleration penalty on tracks. Larger values remove more jitter but round off
    sharp turns. Ignored if output.source is field."""
    redetection: bool = True
    """Re-detect lost points by their DINOv2 features, if the run has them."""
    reconstruction: bool = True
    """Reconstruct the static scene to track background points through occlusions. If false, the
    background is modeled by global affine motion, which is faster but ignores parallax."""


@dataclass(frozen=True)
class OutputConfig:
    """What `optimize` leaves behind."""

    source: TrackSource = "fused"
    """fused: select among flow chains and the field; field: use the fitted field alone"""
    grid: int = 16
    """stride in original pixels of the exported grid of queries; more where shots share them"""
    frame: int = 0
    """t of the exported grid in its shot: its frame among those that are read, from 0"""
    chunk: int = 8192
    """points evaluated at once"""
    render_side: int = 128
    """short side of the rendered colour and depth videos"""
    render_frames: int = 60
    """most frames rendered for them, evenly spaced"""


@dataclass(frozen=True)
class Config:
    """Every setting of a run."""

    seed: int = 0
    """seed of every random draw"""
    device: str = "auto"
    """auto, cpu, cuda or cuda:N"""
    threads: int = 0
    """CPU threads of fit and read-out; 0: one for the fit, torch's choice for the read-out"""
    data: DataConfig = field(default_factory=DataConfig)
    flow: FlowConfig = field(default_factory=FlowConfig)
    descriptors: DescriptorConfig = field(default_factory=DescriptorConfig)
    model: ModelConfig = field(default_factory=ModelConfig)
    render: RenderConfig = field(default_factory=RenderConfig)
    sampling: SamplingConfig = field(default_factory=SamplingConfig)
    loss: LossConfig = field(default_factory=LossConfig)
    optim: OptimConfig = field(default_factory=OptimConfig)
    tracking: TrackingConfig = field(default_factory=TrackingConfig)
    output: OutputConfig = field(default_factory=OutputConfig)

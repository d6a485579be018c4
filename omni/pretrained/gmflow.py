"""GMFlow: optical flow by global matching of transformer features.

Features at 1/8 resolution are matched globally. The flow is propagated to unmatched pixels and
refined by local matching at 1/4 resolution. Parameter names follow the published checkpoints.

Shapes: B image pairs, C channels, H x W feature map size, M attention windows, N tokens per window.

Source: Xu et al., GMFlow: Learning Optical Flow via Global Matching, CVPR 2022 (two-scale model).
"""

import math

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from omni.pretrained.common import IMAGENET_MEAN, IMAGENET_STD, make_pixel_grid, upsample_convex
from omni.runtime.threads import chunk_slices

__all__ = ["SIZE_MULTIPLE_PX", "GMFlow"]

SIZE_MULTIPLE_PX = 32
"""Image sides must be multiples of this, so that both feature maps divide evenly into windows."""

CHANNELS = 128
NUM_LAYERS = 6

MAX_COARSE_WINDOWS = 2
"""Maximum number of attention windows per axis at 1/8 resolution."""

MAX_FINE_WINDOWS = 8
"""Maximum number of attention windows per axis at 1/4 resolution."""

COARSE_WINDOW_SHAPE = (20, 48)
"""Rows and columns of an attention window at 1/8 resolution during training."""

FINE_WINDOW_SHAPE = (10, 32)
"""Rows and columns of an attention window at 1/4 resolution during training."""

MATCHING_RADIUS = 4
"""Search radius of local matching, in pixels at 1/4 resolution."""

PROPAGATION_RADIUS = 1
"""Radius of local flow propagation, in pixels at 1/4 resolution."""

CPU_CHUNK_TOKENS = 1024
"""Tokens that a transformer block processes at once on a CPU, chosen to fit its cache."""

UPSAMPLING_FACTOR = 4

WindowCounts = tuple[int, int]
"""Number of attention windows along the vertical and the horizontal axis."""

Features = tuple[Tensor, Tensor]
"""Feature maps `(B, C, H, W)` at 1/8 and at 1/4 resolution."""


class ResidualBlock(nn.Module):
    """Two convolutions with instance normalization and a skip connection."""

    def __init__(self, in_channels: int, out_channels: int, stride: int):
        super().__init__()
        self.conv1 = nn.Conv2d(in_channels, out_channels, 3, stride, 1, bias=False)
        self.conv2 = nn.Conv2d(out_channels, out_channels, 3, 1, 1, bias=False)
        shortcut = nn.Conv2d(in_channels, out_channels, 1, stride), nn.InstanceNorm2d(out_channels)
        self.downsample = (
            None if in_channels == out_channels and stride == 1 else nn.Sequential(*shortcut)
        )

    def forward(self, x: Tensor) -> Tensor:
        """Map `(B, in_channels, H, W)` to `(B, out_channels, H / stride, W / stride)`."""
        y = F.relu(F.instance_norm(self.conv1(x)))
        y = F.relu(F.instance_norm(self.conv2(y)))
        return F.relu(y + (x if self.downsample is None else self.downsample(x)))


class Encoder(nn.Module):
    """Convolutional encoder whose last layer produces two scales with shared weights."""

    def __init__(self) -> None:
        super().__init__()
        self.conv1 = nn.Conv2d(3, 64, 7, 2, 3, bias=False)
        self.layer1 = nn.Sequential(ResidualBlock(64, 64, 1), ResidualBlock(64, 64, 1))
        self.layer2 = nn.Sequential(ResidualBlock(64, 96, 2), ResidualBlock(96, 96, 1))
        self.layer3 = nn.Sequential(ResidualBlock(96, 128, 1), ResidualBlock(128, 128, 1))
        self.conv2 = nn.Conv2d(128, CHANNELS, 1)
        self.trident_conv = nn.Conv2d(CHANNELS, CHANNELS, 3, bias=False)

    def forward(self, images: Tensor) -> Features:
        """Compute features at both scales from normalized images `(B, 3, H, W)`."""
        x = F.relu(F.instance_norm(self.conv1(images)))
        x = self.conv2(self.layer3(self.layer2(self.layer1(x))))
        weight = self.trident_conv.weight
        return F.conv2d(x, weight, stride=2, padding=1), F.conv2d(x, weight, padding=1)


class Attention(nn.Module):
    """Residual single-head attention, with a feed-forward network if `use_mlp` is set."""

    def __init__(self, use_mlp: bool):
        super().__init__()
        self.q_proj, self.k_proj, self.v_proj, self.merge = (
            nn.Linear(CHANNELS, CHANNELS, bias=False) for _ in range(4)
        )
        self.norm1 = nn.LayerNorm(CHANNELS)
        self.use_mlp = use_mlp
        if use_mlp:
            mlp_channels = 2 * CHANNELS
            self.mlp = nn.Sequential(
                nn.Linear(mlp_channels, 4 * mlp_channels, bias=False),
                nn.GELU(),
                nn.Linear(4 * mlp_channels, CHANNELS, bias=False),
            )
            self.norm2 = nn.LayerNorm(CHANNELS)

    def forward(self, source: Tensor, target: Tensor, mask: Tensor | None) -> Tensor:
        """Update the source tokens by attending to the target tokens.

        Args:
            source: `(M, N, C)` tokens that provide the queries.
            target: `(M, N, C)` tokens that provide the keys and values.
            mask: Optional `(M, N, N)` additive attention mask.
        """
        parts = self.q_proj(source), self.k_proj(target), self.v_proj(target)
        message = F.scaled_dot_product_attention(*parts, mask)
        message = self.norm1(self.merge(message))
        if self.use_mlp:
            message = self.norm2(self.mlp(torch.cat([source, message], dim=-1)))
        return source + message


class TransformerBlock(nn.Module):
    """Self-attention followed by cross-attention to the other image of the pair."""

    def __init__(self) -> None:
        super().__init__()
        self.self_attn, self.cross_attn_ffn = Attention(use_mlp=False), Attention(use_mlp=True)

    def forward(self, features: Tensor, windows: WindowCounts, mask: Tensor | None) -> Tensor:
        """Apply windowed attention and return features of the same shape.

        Args:
            features: `(2 B, H, W, C)` features of all first images, then of all second images.
            windows: Number of attention windows per axis.
            mask: Result of `_build_shift_mask`, repeated for each image. If given, the windows are
                shifted by half their size.
        """
        size = [side // count for side, count in zip(features.shape[1:3], windows, strict=True)]
        down, right = (0 if mask is None else side // 2 for side in size)
        sources = _split_windows(features.roll((-down, -right), (1, 2)), windows).flatten(1, 2)
        targets, output = sources.roll(len(sources) // 2, 0), torch.empty_like(sources)
        chunk_size = (
            max(1, CPU_CHUNK_TOKENS // sources.shape[1])
            if features.device.type == "cpu"
            else len(sources)
        )
        for chunk in chunk_slices(len(sources), chunk_size):
            source, chunk_mask = sources[chunk], None if mask is None else mask[chunk]
            source = self.self_attn(source, source, chunk_mask)
            output[chunk] = self.cross_attn_ffn(source, targets[chunk], chunk_mask)
        return _merge_windows(output.unflatten(1, size), windows).roll((down, right), (1, 2))


class Transformer(nn.Module):
    """Feature enhancement transformer; every second block uses shifted windows."""

    def __init__(self) -> None:
        super().__init__()
        self.layers = nn.ModuleList(TransformerBlock() for _ in range(NUM_LAYERS))

    def forward(
        self, first: Tensor, second: Tensor, windows: WindowCounts
    ) -> tuple[Tensor, Tensor]:
        """Add positional encodings to two `(B, C, H, W)` feature maps and enhance them jointly."""
        size = first.shape[-2:]
        position = _encode_positions((size[0] // windows[0], size[1] // windows[1]), first)
        position = position.repeat(*windows, 1)
        features = torch.cat([first, second]).movedim(1, -1) + position
        mask = _build_shift_mask(size, windows, features).repeat(len(features), 1, 1)
        for index, layer in enumerate(self.layers):
            features = layer(features, windows, mask if index % 2 else None)
        first, second = features.movedim(-1, 1).chunk(2)
        return first, second


class Propagation(nn.Module):
    """Self-attention that fills in unmatched pixels with the flow of similar pixels."""

    def __init__(self) -> None:
        super().__init__()
        self.q_proj, self.k_proj = (nn.Linear(CHANNELS, CHANNELS) for _ in range(2))

    def propagate_globally(self, features: Tensor, flow: Tensor) -> Tensor:
        """Average flow `(B, 2, H, W)` over all pixels, weighted by feature similarity."""
        query = self.q_proj(features.flatten(2).mT)
        # The published model derives the keys from the projected queries, not from the features.
        propagated = F.scaled_dot_product_attention(query, self.k_proj(query), flow.flatten(2).mT)
        return propagated.mT.unflatten(2, flow.shape[-2:])

    def propagate_locally(self, features: Tensor, flow: Tensor) -> Tensor:
        """Average flow `(B, 2, H, W)` over each neighborhood, weighted by feature similarity."""
        flat = features.movedim(1, -1)
        query, key = self.q_proj(flat).movedim(-1, 1), self.k_proj(flat).movedim(-1, 1)
        scores = _correlate_locally(query, key, PROPAGATION_RADIUS)
        weight = (scores / math.sqrt(CHANNELS)).softmax(1)
        neighbors = F.unfold(flow, 2 * PROPAGATION_RADIUS + 1, padding=PROPAGATION_RADIUS)
        neighbors = neighbors.unflatten(1, (2, -1)).unflatten(-1, flow.shape[-2:])
        return (weight[:, None] * neighbors).sum(2)


class GMFlow(nn.Module):
    """Bidirectional flow network with a separate encoding step, so that features can be cached."""

    def __init__(self) -> None:
        super().__init__()
        self.backbone, self.transformer = Encoder(), Transformer()
        self.feature_flow_attn = Propagation()
        self.upsampler = nn.Sequential(
            nn.Conv2d(2 + CHANNELS, 256, 3, 1, 1),
            nn.ReLU(),
            nn.Conv2d(256, UPSAMPLING_FACTOR**2 * 9, 1),
        )

    def encode(self, images: Tensor) -> Features:
        """Compute features at 1/8 and 1/4 resolution, independently for each image.

        Args:
            images: `(B, 3, H, W)` RGB in [0, 1]. H and W must be multiples of `SIZE_MULTIPLE_PX`.
        """
        mean, std = (
            images.new_tensor(values).view(3, 1, 1) for values in (IMAGENET_MEAN, IMAGENET_STD)
        )
        return self.backbone((images - mean) / std)

    def forward(self, first: Features, second: Features) -> Tensor:
        """Estimate flow in both directions.

        Args:
            first: Result of `encode` for the first image of each pair.
            second: Result of `encode` for the second image of each pair.

        Returns:
            `(2 B, 2, H, W)` flow in image pixels: all forward flows, then all backward flows.
        """
        windows = _choose_window_counts(
            first[0].shape[-2:], COARSE_WINDOW_SHAPE, MAX_COARSE_WINDOWS
        )
        source, target = self.transformer(first[0], second[0], windows)
        source, target = torch.cat([source, target]), torch.cat([target, source])
        with _single_precision(source):
            flow = self.feature_flow_attn.propagate_globally(
                source, _match_globally(source, target)
            )
        flow = 2 * F.interpolate(flow, scale_factor=2, mode="bilinear", align_corners=True)
        source, target = torch.cat([first[1], second[1]]), torch.cat([second[1], first[1]])
        windows = _choose_window_counts(source.shape[-2:], FINE_WINDOW_SHAPE, MAX_FINE_WINDOWS)
        source, target = self.transformer(source, _warp_features(target, flow), windows)
        with _single_precision(source):
            flow = flow + _match_locally(source, target)
            return self._upsample_flow(
                self.feature_flow_attn.propagate_locally(source, flow), source
            )

    def _upsample_flow(self, flow: Tensor, features: Tensor) -> Tensor:
        """Upsample flow from 1/4 to full resolution with learned interpolation weights."""
        logits = self.upsampler(torch.cat([flow, features], dim=1))
        return upsample_convex(flow, logits, UPSAMPLING_FACTOR)


def _single_precision(like: Tensor) -> torch.autocast:
    """Disable autocast, because half precision can round positions and flow by whole pixels."""
    return torch.autocast(like.device.type, enabled=False)


def _choose_window_counts(
    size: torch.Size, window: tuple[int, int], max_count: int
) -> WindowCounts:
    """Choose the power-of-two window count per axis that best reproduces the shape `window`.

    Positional encodings are relative to the window. On square images, the paper's fixed counts give
    narrower windows than in training, which causes flow errors of up to 1.5 px.
    """
    counts = [2**k for k in range(max_count.bit_length())]
    rows, columns = (
        min(counts, key=lambda n: abs(math.log(side / n / window_side)))
        for side, window_side in zip(size, window, strict=True)
    )
    return rows, columns


def _split_windows(features: Tensor, windows: WindowCounts) -> Tensor:
    """Split `(B, H, W, C)` features into `(M, height, width, C)` windows in row-major order."""
    parts = features.unflatten(2, (windows[1], -1)).unflatten(1, (windows[0], -1))
    return parts.transpose(2, 3).flatten(0, 2)


def _merge_windows(parts: Tensor, windows: WindowCounts) -> Tensor:
    """Reassemble the output of `_split_windows` into `(B, H, W, C)` features."""
    features = parts.unflatten(0, (-1, *windows)).transpose(2, 3)
    return features.flatten(3, 4).flatten(1, 2)


def _build_shift_mask(size: torch.Size, windows: WindowCounts, like: Tensor) -> Tensor:
    """Build the `(M, N, N)` mask that blocks attention across the seam of cyclically shifted maps.

    Source: Liu et al., Swin Transformer, ICCV 2021, figure 4.
    """
    axis_regions = []
    for side, count in zip(size, windows, strict=True):
        window = side // count
        position = torch.arange(side, device=like.device)
        axis_regions.append(
            (position >= side - window).long() + (position >= side - window // 2).long()
        )
    region = 3 * axis_regions[0][:, None] + axis_regions[1]
    region = _split_windows(region[None, :, :, None], windows).flatten(1)
    return -100.0 * (region[:, None] != region[:, :, None]).to(like.dtype)


def _encode_positions(size: tuple[int, int], like: Tensor) -> Tensor:
    """Compute sinusoidal encodings `(H, W, C)` of row and column positions scaled to (0, 2 pi].

    Source: Vaswani et al., section 3.5, in two dimensions as in DETR.
    """
    half = CHANNELS // 2
    frequency = 10000.0 ** (torch.arange(0, half, 2, device=like.device) / half)
    encoded = []
    for side in size:
        position = torch.arange(1.0, side + 1, device=like.device)
        angle = position / (side + 1e-6) * (2 * math.pi)
        angle = angle[:, None] / frequency
        encoded.append(torch.stack([angle.sin(), angle.cos()], dim=-1).flatten(1))
    rows, columns = encoded
    shape = *size, half
    features = rows[:, None].expand(shape), columns.expand(shape)
    return torch.cat(features, dim=-1).to(like.dtype)


def _match_globally(source: Tensor, target: Tensor) -> Tensor:
    """Compute flow `(B, 2, H, W)` as the soft argmax of the correlation with all target pixels."""
    grid = make_pixel_grid(source)
    positions = grid.flatten(1).mT.expand(len(source), -1, -1)
    query, key = source.flatten(2).mT, target.flatten(2).mT
    matches = F.scaled_dot_product_attention(query, key, positions)
    return matches.mT.unflatten(2, grid.shape[1:]) - grid


def _match_locally(source: Tensor, target: Tensor) -> Tensor:
    """Compute flow `(B, 2, H, W)` as the soft argmax of the correlation in a local window."""
    scores = _correlate_locally(source, target, MATCHING_RADIUS) / math.sqrt(CHANNELS)
    ones = torch.ones_like(target[:1, :1])
    in_frame = _correlate_locally(ones, ones, MATCHING_RADIUS) > 0
    weight = scores.masked_fill(~in_frame, -torch.inf).softmax(1)
    ticks = torch.arange(-MATCHING_RADIUS, MATCHING_RADIUS + 1, device=source.device)
    offsets = torch.stack(torch.meshgrid(ticks, ticks, indexing="xy")).flatten(1)
    return torch.einsum("bkhw,ck->bchw", weight, offsets.to(weight.dtype))


def _correlate_locally(source: Tensor, target: Tensor, radius: int) -> Tensor:
    """Compute the local correlation volume `(B, (2 radius + 1)^2, H, W)`, offsets row-major."""
    height = source.shape[2]
    padded, side = F.pad(target, [radius] * 4), range(2 * radius + 1)
    # Multiplying whole rows and extracting a band is faster than one product per offset.
    rows = (source.movedim(1, -1) @ padded[:, :, y : y + height].movedim(1, 2) for y in side)
    bands = [torch.stack([row.diagonal(x, 2, 3) for x in side], dim=1) for row in rows]
    return torch.cat(bands, dim=1)


def _warp_features(features: Tensor, flow: Tensor) -> Tensor:
    """Backward-warp features `(B, C, H, W)` by flow `(B, 2, H, W)`, with zero padding."""
    height, width = flow.shape[-2:]
    position = (make_pixel_grid(flow) + flow).movedim(1, -1)
    position = 2 * position / position.new_tensor([width - 1, height - 1]) - 1
    return F.grid_sample(features, position, align_corners=True)

"""GMFlow: optical flow as global matching of features that a transformer makes distinctive.

Features of both images at an eighth of their size are matched globally, the flow is propagated to
what has no match, and refined at a quarter by matching within a window. Parameters have the names
of the published checkpoints.

Letters: B pairs, C channels, H x W size of features, W windows along a side, N features
of a window.

Source: Xu et al., GMFlow: Learning Optical Flow via Global Matching, CVPR 2022; two scales.
"""

import math

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from omni.runtime.threads import chunk_slices

__all__ = ["SIZE_MULTIPLE_PX", "GMFlow"]

SIZE_MULTIPLE_PX = 32
"""Sides of images are multiples of this: up to two windows along an eighth of them, up to eight
along a quarter."""

CHANNELS, LAYERS = 128, 6
MOST_EIGHTH, MOST_QUARTER = 2, 8
"""Most windows along a side within which a layer attends, at either scale."""

WINDOW_EIGHTH, WINDOW_QUARTER = (20, 48), (10, 32)
"""Rows and columns of a window as in training. Positions are relative to the window: the published
numbers of windows make those of a square image too narrow, and its flow up to 1.5 px wrong."""

MATCHING_RADIUS, PROPAGATION_RADIUS = 4, 1
"""Radii of the windows at a quarter, in its pixels."""

CACHED = 1024
"""Features that a CPU takes through a block at once: those of whole images exceed its cache."""

UPSAMPLING = 4
MEAN, STD = (0.485, 0.456, 0.406), (0.229, 0.224, 0.225)

Windows = tuple[int, int]
"""Numbers of them along the rows and the columns of features."""

Features = tuple[Tensor, Tensor]
"""Of images, `(B, C, H, W)` each: at an eighth and at a quarter of their size."""


class ResidualBlock(nn.Module):
    """Two convolutions with instance normalisation, and a shortcut."""

    def __init__(self, inputs: int, outputs: int, stride: int):
        super().__init__()
        self.conv1 = nn.Conv2d(inputs, outputs, 3, stride, 1, bias=False)
        self.conv2 = nn.Conv2d(outputs, outputs, 3, 1, 1, bias=False)
        shortcut = nn.Conv2d(inputs, outputs, 1, stride), nn.InstanceNorm2d(outputs)
        self.downsample = None if inputs == outputs and stride == 1 else nn.Sequential(*shortcut)

    def forward(self, x: Tensor) -> Tensor:
        """`(B, inputs, H, W)` to `(B, outputs, H / stride, W / stride)`."""
        y = F.relu(F.instance_norm(self.conv1(x)))
        y = F.relu(F.instance_norm(self.conv2(y)))
        return F.relu(y + (x if self.downsample is None else self.downsample(x)))


class Encoder(nn.Module):
    """Convolutional features at two scales, the last layer of which has shared weights."""

    def __init__(self) -> None:
        super().__init__()
        self.conv1 = nn.Conv2d(3, 64, 7, 2, 3, bias=False)
        self.layer1 = nn.Sequential(ResidualBlock(64, 64, 1), ResidualBlock(64, 64, 1))
        self.layer2 = nn.Sequential(ResidualBlock(64, 96, 2), ResidualBlock(96, 96, 1))
        self.layer3 = nn.Sequential(ResidualBlock(96, 128, 1), ResidualBlock(128, 128, 1))
        self.conv2 = nn.Conv2d(128, CHANNELS, 1)
        self.trident_conv = nn.Conv2d(CHANNELS, CHANNELS, 3, bias=False)

    def forward(self, images: Tensor) -> Features:
        """Features of normalised images `(B, 3, H, W)`."""
        x = F.relu(F.instance_norm(self.conv1(images)))
        x = self.conv2(self.layer3(self.layer2(self.layer1(x))))
        weight = self.trident_conv.weight
        return F.conv2d(x, weight, stride=2, padding=1), F.conv2d(x, weight, padding=1)


class Attention(nn.Module):
    """Attention of one image's features to another's, added to them; with a network if `deep`."""

    def __init__(self, deep: bool):
        super().__init__()
        self.q_proj, self.k_proj, self.v_proj, self.merge = (
            nn.Linear(CHANNELS, CHANNELS, bias=False) for _ in range(4)
        )
        self.norm1 = nn.LayerNorm(CHANNELS)
        self.deep = deep
        if deep:
            wide = 2 * CHANNELS
            self.mlp = nn.Sequential(
                nn.Linear(wide, 4 * wide, bias=False),
                nn.GELU(),
                nn.Linear(4 * wide, CHANNELS, bias=False),
            )
            self.norm2 = nn.LayerNorm(CHANNELS)

    def forward(self, source: Tensor, target: Tensor, mask: Tensor | None) -> Tensor:
        """Of the features `(M, N, C)` of M windows.

        Args:
            source: which attend.
            target: to which.
            mask: `(M, N, N)` added to the scores; None without.
        """
        parts = self.q_proj(source), self.k_proj(target), self.v_proj(target)
        message = F.scaled_dot_product_attention(*parts, mask)
        message = self.norm1(self.merge(message))
        if self.deep:
            message = self.norm2(self.mlp(torch.cat([source, message], dim=-1)))
        return source + message


class TransformerBlock(nn.Module):
    """Attention within an image, then to the other one."""

    def __init__(self) -> None:
        super().__init__()
        self.self_attn, self.cross_attn_ffn = Attention(deep=False), Attention(deep=True)

    def forward(self, both: Tensor, windows: Windows, mask: Tensor | None) -> Tensor:
        """Of features `(2 B, H, W, C)`, the first images of all pairs and then the second ones.

        Args:
            both: the features.
            windows: within which they attend.
            mask: of `_shifted_mask` for every image, with windows moved by half their size; None
                without.
        """
        size = [side // number for side, number in zip(both.shape[1:3], windows, strict=True)]
        down, right = (0 if mask is None else side // 2 for side in size)
        sources = _split(both.roll((-down, -right), (1, 2)), windows).flatten(1, 2)
        targets, found = sources.roll(len(sources) // 2, 0), torch.empty_like(sources)
        at_once = max(1, CACHED // sources.shape[1]) if both.device.type == "cpu" else len(sources)
        for some in chunk_slices(len(sources), at_once):
            source, barred = sources[some], None if mask is None else mask[some]
            source = self.self_attn(source, source, barred)
            found[some] = self.cross_attn_ffn(source, targets[some], barred)
        return _merged(found.unflatten(1, size), windows).roll((down, right), (1, 2))


class Transformer(nn.Module):
    """Makes the features of two images distinctive; every other block has shifted windows."""

    def __init__(self) -> None:
        super().__init__()
        self.layers = nn.ModuleList(TransformerBlock() for _ in range(LAYERS))

    def forward(self, first: Tensor, second: Tensor, windows: Windows) -> tuple[Tensor, Tensor]:
        """Of features `(B, C, H, W)`, with their positions added."""
        size = first.shape[-2:]
        position = _positions((size[0] // windows[0], size[1] // windows[1]), first)
        position = position.repeat(*windows, 1)
        both = torch.cat([first, second]).movedim(1, -1) + position
        mask = _shifted_mask(size, windows, both).repeat(len(both), 1, 1)
        for number, layer in enumerate(self.layers):
            both = layer(both, windows, mask if number % 2 else None)
        first, second = both.movedim(-1, 1).chunk(2)
        return first, second


class Propagation(nn.Module):
    """Flow as the mean of that of similar pixels, which also reaches what has no match."""

    def __init__(self) -> None:
        super().__init__()
        self.q_proj, self.k_proj = (nn.Linear(CHANNELS, CHANNELS) for _ in range(2))

    def everywhere(self, features: Tensor, flow: Tensor) -> Tensor:
        """Over all pixels; features `(B, C, H, W)`, flow `(B, 2, H, W)`."""
        query = self.q_proj(features.flatten(2).mT)
        # The published weights project the query once more instead of the features.
        moved = F.scaled_dot_product_attention(query, self.k_proj(query), flow.flatten(2).mT)
        return moved.mT.unflatten(2, flow.shape[-2:])

    def nearby(self, features: Tensor, flow: Tensor) -> Tensor:
        """Over the window of PROPAGATION_RADIUS; arguments as `everywhere`."""
        flat = features.movedim(1, -1)
        query, key = self.q_proj(flat).movedim(-1, 1), self.k_proj(flat).movedim(-1, 1)
        scores = _window_products(query, key, PROPAGATION_RADIUS)
        weight = (scores / math.sqrt(CHANNELS)).softmax(1)
        around = F.unfold(flow, 2 * PROPAGATION_RADIUS + 1, padding=PROPAGATION_RADIUS)
        around = around.unflatten(1, (2, -1)).unflatten(-1, flow.shape[-2:])
        return (weight[:, None] * around).sum(2)


class GMFlow(nn.Module):
    """Flow between two images in both directions, from the features of either."""

    def __init__(self) -> None:
        super().__init__()
        self.backbone, self.transformer = Encoder(), Transformer()
        self.feature_flow_attn = Propagation()
        self.upsampler = nn.Sequential(
            nn.Conv2d(2 + CHANNELS, 256, 3, 1, 1), nn.ReLU(), nn.Conv2d(256, UPSAMPLING**2 * 9, 1)
        )

    def encode(self, images: Tensor) -> Features:
        """Features of images `(B, 3, H, W)` RGB in [0, 1], whose sides are multiples of MULTIPLE.

        At an eighth and a quarter of their size; those of each image do not depend on the others.
        """
        mean, std = (images.new_tensor(values).view(3, 1, 1) for values in (MEAN, STD))
        return self.backbone((images - mean) / std)

    def forward(self, first: Features, second: Features) -> Tensor:
        """Flow `(2 B, 2, H, W)` in pixels of the images, first to second and then back.

        Args:
            first: features of B images.
            second: of those that they are matched to.
        """
        windows = _windows(first[0].shape[-2:], WINDOW_EIGHTH, MOST_EIGHTH)
        source, target = self.transformer(first[0], second[0], windows)
        source, target = torch.cat([source, target]), torch.cat([target, source])
        with _single_precision(source):
            flow = self.feature_flow_attn.everywhere(source, _matched_globally(source, target))
        flow = 2 * F.interpolate(flow, scale_factor=2, mode="bilinear", align_corners=True)
        source, target = torch.cat([first[1], second[1]]), torch.cat([second[1], first[1]])
        windows = _windows(source.shape[-2:], WINDOW_QUARTER, MOST_QUARTER)
        source, target = self.transformer(source, _warped(target, flow), windows)
        with _single_precision(source):
            flow = flow + _matched_nearby(source, target)
            return self._upsampled(self.feature_flow_attn.nearby(source, flow), source)

    def _upsampled(self, flow: Tensor, features: Tensor) -> Tensor:
        """Convex combinations of neighbours, as in RAFT, section 3.3."""
        weight = self.upsampler(torch.cat([flow, features], dim=1))
        weight = weight.unflatten(1, (9, UPSAMPLING, UPSAMPLING)).softmax(1)
        around = F.unfold(UPSAMPLING * flow, 3, padding=1)
        around = around.unflatten(1, (2, 9)).unflatten(-1, flow.shape[-2:])
        fine = torch.einsum("bkijhw,bckhw->bchiwj", weight, around)
        return fine.flatten(4, 5).flatten(2, 3)


def _single_precision(like: Tensor) -> torch.autocast:
    """For positions and flow, which half precision would round by up to pixels."""
    return torch.autocast(like.device.type, enabled=False)


def _windows(size: torch.Size, window: tuple[int, int], most: int) -> Windows:
    """How many windows, a power of two along each side, come closest to the size of `window`."""
    numbers = [2**k for k in range(most.bit_length())]
    rows, columns = (
        min(numbers, key=lambda n: abs(math.log(side / n / wanted)))
        for side, wanted in zip(size, window, strict=True)
    )
    return rows, columns


def _split(features: Tensor, windows: Windows) -> Tensor:
    """`(B, H, W, C)` to windows `(B W W, H / W, W / W, C)`, row by row."""
    parts = features.unflatten(2, (windows[1], -1)).unflatten(1, (windows[0], -1))
    return parts.transpose(2, 3).flatten(0, 2)


def _merged(parts: Tensor, windows: Windows) -> Tensor:
    """The inverse of `_split`."""
    features = parts.unflatten(0, (-1, *windows)).transpose(2, 3)
    return features.flatten(3, 4).flatten(1, 2)


def _shifted_mask(size: torch.Size, windows: Windows, like: Tensor) -> Tensor:
    """Added to the scores of shifted windows `(W W, N, N)`: -100 between the frame's two ends.

    Source: Liu et al., Swin Transformer, ICCV 2021, figure 4.
    """
    ends = []
    for side, number in zip(size, windows, strict=True):
        window = side // number
        place = torch.arange(side, device=like.device)
        ends.append((place >= side - window).long() + (place >= side - window // 2).long())
    region = 3 * ends[0][:, None] + ends[1]
    region = _split(region[None, :, :, None], windows).flatten(1)
    return -100.0 * (region[:, None] != region[:, :, None]).to(like.dtype)


def _positions(size: tuple[int, int], like: Tensor) -> Tensor:
    """Sines and cosines `(H, W, C)` of the rows and columns, scaled to a turn.

    Source: Vaswani et al., section 3.5, in two dimensions as in DETR.
    """
    half = CHANNELS // 2
    frequency = 10000.0 ** (torch.arange(0, half, 2, device=like.device) / half)
    encoded = []
    for side in size:
        place = torch.arange(1.0, side + 1, device=like.device)
        angle = place / (side + 1e-6) * (2 * math.pi)
        angle = angle[:, None] / frequency
        encoded.append(torch.stack([angle.sin(), angle.cos()], dim=-1).flatten(1))
    rows, columns = encoded
    shape = *size, half
    both = rows[:, None].expand(shape), columns.expand(shape)
    return torch.cat(both, dim=-1).to(like.dtype)


def _grid(like: Tensor) -> Tensor:
    """Columns and rows `(2, H, W)` of features `(..., H, W)`."""
    height, width = like.shape[-2:]
    rows, columns = (torch.arange(s, device=like.device, dtype=like.dtype) for s in (height, width))
    return torch.stack([columns.expand(height, width), rows[:, None].expand(height, width)])


def _matched_globally(source: Tensor, target: Tensor) -> Tensor:
    """Mean displacement `(B, 2, H, W)` to all pixels, by the softmax of feature products."""
    grid = _grid(source)
    places = grid.flatten(1).mT.expand(len(source), -1, -1)
    query, key = source.flatten(2).mT, target.flatten(2).mT
    arrived = F.scaled_dot_product_attention(query, key, places)
    return arrived.mT.unflatten(2, grid.shape[1:]) - grid


def _matched_nearby(source: Tensor, target: Tensor) -> Tensor:
    """The same over the window of MATCHING_RADIUS, within the frame."""
    scores = _window_products(source, target, MATCHING_RADIUS) / math.sqrt(CHANNELS)
    ones = torch.ones_like(target[:1, :1])
    within = _window_products(ones, ones, MATCHING_RADIUS) > 0
    weight = scores.masked_fill(~within, -torch.inf).softmax(1)
    ticks = torch.arange(-MATCHING_RADIUS, MATCHING_RADIUS + 1, device=source.device)
    offsets = torch.stack(torch.meshgrid(ticks, ticks, indexing="xy")).flatten(1)
    return torch.einsum("bkhw,ck->bchw", weight, offsets.to(weight.dtype))


def _window_products(source: Tensor, target: Tensor, radius: int) -> Tensor:
    """Products `(B, (2 r + 1)^2, H, W)` of features with those around them, row by row."""
    height = source.shape[2]
    padded, side = F.pad(target, [radius] * 4), range(2 * radius + 1)
    # One product of whole rows, of which a band is kept, is faster than one for each shift.
    rows = (source.movedim(1, -1) @ padded[:, :, y : y + height].movedim(1, 2) for y in side)
    bands = [torch.stack([row.diagonal(x, 2, 3) for x in side], dim=1) for row in rows]
    return torch.cat(bands, dim=1)


def _warped(features: Tensor, flow: Tensor) -> Tensor:
    """Bilinear features `(B, C, H, W)` where a flow `(B, 2, H, W)` leads; 0 beyond the frame."""
    height, width = flow.shape[-2:]
    place = (_grid(flow) + flow).movedim(1, -1)
    place = 2 * place / place.new_tensor([width - 1, height - 1]) - 1
    return F.grid_sample(features, place, align_corners=True)

"""Transfer named keypoints to another object of the same kind by matching descriptors.

Many parts look alike, such as the four legs of an animal, so the keypoints are matched jointly.
RANSAC (Fischler and Bolles, 1981) finds the affine transform of their layout with the highest
descriptor similarity. Each keypoint is then refined near its transformed position.

Shapes: N keypoints, C channels, r x c patches, M layout hypotheses. Positions are in pixels.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Literal, Self

import numpy as np
import torch
import torch.nn.functional as F
from pydantic import BaseModel, ConfigDict, Field, ValidationError, model_validator
from scipy.special import softmax

from omni.errors import OmniError
from omni.geometry.bilinear import sample_map
from omni.geometry.coords import length, pixel_centers
from omni.runtime.files import read_json, write_atomic
from omni.runtime.limits import MAX_NAME_CHARACTERS

__all__ = ["Box", "KeypointMatch", "KeypointSet", "sample_descriptors"]

NUM_RANSAC_TRIALS = 3000
"""Number of affine transforms sampled."""

MATCHES_PER_KEYPOINT = 5
"""Number of most similar patches from which a keypoint's match is sampled."""

MAX_SCALE = 3.0
"""Largest singular value of a plausible transform."""

MIN_SCALE = 0.33
"""Smallest singular value of a plausible transform."""

MAX_ANISOTROPY = 2.5
"""Largest ratio between the singular values of a plausible transform."""

MIN_KEYPOINTS = 3
"""Number of keypoints that determine an affine transform."""

SIMILARITY_TEMPERATURE = 0.05
"""Softmax temperature of the cosine similarities."""

LAYOUT_SIGMA_FRACTION = 0.12
"""Standard deviation of a keypoint around its layout position, relative to the layout's size."""

MATCH_RADIUS_FRACTION = 0.2
"""Radius within which patches belong to the same match, relative to the layout's size."""

MIN_MATCH_PROBABILITY = 0.7
"""A match is ambiguous if less than this softmax mass lies within the match radius."""

Box = tuple[float, float, float, float]
"""Left, top, right and bottom of the area that patches cover, in pixels."""


class _KeypointRecord(BaseModel):
    """One keypoint in a JSON file."""

    model_config = ConfigDict(allow_inf_nan=False)

    name: str
    x: float = Field(ge=-1e9, le=1e9)
    y: float = Field(ge=-1e9, le=1e9)
    descriptor: list[Annotated[float, Field(ge=-1e9, le=1e9)]] = Field(min_length=1)


class _KeypointFile(BaseModel):
    """Schema of the JSON file written by `omni points save`."""

    version: Literal[1]
    points: list[_KeypointRecord] = Field(min_length=1)

    @model_validator(mode="after")
    def _check_descriptor_lengths(self) -> Self:
        if len({len(point.descriptor) for point in self.points}) > 1:
            raise ValueError("the descriptors differ in length")
        return self


@dataclass(frozen=True)
class KeypointMatch:
    """Keypoints located in an image.

    Attributes:
        xy: (N, 2) positions.
        similarity: (N,) cosine similarity between each keypoint's descriptor and its match.
        ambiguous: (N,) mask of the keypoints that match other positions about equally well.
    """

    xy: np.ndarray
    similarity: np.ndarray
    ambiguous: np.ndarray


@dataclass(frozen=True)
class KeypointSet:
    """Named keypoints of an object, with their layout and appearance.

    Attributes:
        names: Name of each keypoint.
        xy: (N, 2) positions in one reference image.
        descriptors: (N, C) unit-length descriptors.
    """

    names: tuple[str, ...]
    xy: np.ndarray
    descriptors: np.ndarray

    def find(self, descriptors: np.ndarray, box: Box) -> KeypointMatch:
        """Locate the keypoints in an image, given its (C, r, c) patch descriptors.

        Raises:
            OmniError: There are too few keypoints, or their descriptors come from another network.
        """
        if len(self.names) < MIN_KEYPOINTS:
            raise OmniError(
                f"matching needs at least {MIN_KEYPOINTS} named points, got {len(self.names)}: "
                "name more tracks with `omni edit --name` and run `omni points save` again"
            )
        if self.descriptors.shape[1] != len(descriptors):
            raise OmniError(
                f"the saved points have descriptors with {self.descriptors.shape[1]} channels, but "
                f"this run's have {len(descriptors)}: use the same descriptors.provider for both "
                "runs and run `omni points save` again"
            )
        count = len(self.xy)
        rows, columns = descriptors.shape[1:]
        corner = np.array(box[:2], np.float64)
        patch = (np.array(box[2:]) - corner) / (columns, rows)
        flat = descriptors.reshape(len(descriptors), -1).astype(np.float32)
        flat /= np.maximum(np.linalg.norm(flat, axis=0), 1e-6)
        similarity = self.descriptors @ flat
        centers = pixel_centers((rows, columns)).reshape(-1, 2) * patch + corner
        size = float(np.linalg.norm(np.ptp(self.xy, axis=0)))

        expected = self._sample_layouts(similarity, centers)
        cell = np.floor((expected - corner) / patch).astype(int)
        inside = ((cell >= 0) & (cell < (columns, rows))).all(-1)
        column, row = np.moveaxis(cell.clip(0, (columns - 1, rows - 1)), -1, 0)
        support = np.where(inside, similarity[np.arange(count), row * columns + column], 0).mean(1)
        expected = expected[support.argmax()]

        distance = length(centers - expected[:, None]) / (LAYOUT_SIGMA_FRACTION * size)
        logits = similarity / SIMILARITY_TEMPERATURE - 0.5 * distance**2
        weight = softmax(logits, 1)
        xy = weight @ centers
        near = length(centers - xy[:, None]) < MATCH_RADIUS_FRACTION * size
        # The layout may be wrong, so ambiguity is judged by appearance alone.
        probability = (softmax(similarity / SIMILARITY_TEMPERATURE, 1) * near).sum(1)
        return KeypointMatch(xy, (weight * similarity).sum(1), probability < MIN_MATCH_PROBABILITY)

    def _sample_layouts(self, similarity: np.ndarray, centers: np.ndarray) -> np.ndarray:
        """Sample affine layouts (M, N, 2) that map three random keypoints to similar patches."""
        rng = np.random.default_rng(0)
        count = len(self.xy)
        top_patches = np.argsort(-similarity, axis=1)[:, :MATCHES_PER_KEYPOINT]
        triplets = rng.random((NUM_RANSAC_TRIALS, count)).argsort(1)[:, :MIN_KEYPOINTS]
        chosen = top_patches[triplets, rng.integers(top_patches.shape[1], size=triplets.shape)]
        layout = np.column_stack([self.xy, np.ones(count)])
        source = layout[triplets]
        collinear = np.abs(np.linalg.det(source)) < 1e-2 * np.ptp(self.xy, axis=0).max() ** 2
        source[collinear] = np.eye(3)
        transforms = np.linalg.solve(source, centers[chosen])
        large, small = np.linalg.svd(transforms[:, :2], compute_uv=False).T
        in_range = (large < MAX_SCALE) & (small > MIN_SCALE)
        plausible = in_range & (large < MAX_ANISOTROPY * small) & ~collinear
        # Always include a pure translation, in case no sampled transform is plausible.
        shift = np.median(centers[top_patches[:, 0]], axis=0) - self.xy.mean(0)
        return np.concatenate([layout @ transforms[plausible], (self.xy + shift)[None]])

    def save(self, path: Path) -> None:
        """Write the keypoints to a JSON file, for matching in other runs.

        Raises:
            OmniError: The file cannot be written.
        """
        rows = zip(self.names, self.xy.tolist(), self.descriptors.round(4).tolist(), strict=True)
        points = [
            _KeypointRecord(name=name, x=x, y=y, descriptor=descriptor)
            for name, (x, y), descriptor in rows
        ]
        write_atomic(path, _KeypointFile(version=1, points=points).model_dump_json().encode())

    @classmethod
    def load(cls, path: Path) -> Self:
        """Read a file written by `save`.

        Raises:
            OmniError: The file is missing or invalid.
        """
        try:
            points = _KeypointFile.model_validate(read_json(path)).points
        except ValidationError:
            raise OmniError(
                f"{path} is missing or is not a valid keypoint file: create one with "
                "`omni points save`"
            ) from None
        return cls(
            tuple(point.name[:MAX_NAME_CHARACTERS] for point in points),
            np.array([[point.x, point.y] for point in points], np.float64),
            np.array([point.descriptor for point in points], np.float32),
        )


def sample_descriptors(descriptors: np.ndarray, box: Box, xy: np.ndarray) -> np.ndarray:
    """Sample (C, r, c) patch descriptors bilinearly at (N, 2) positions, replicating the border.

    The result (N, C) is float32 and has unit length.
    """
    left, top, right, bottom = box
    uv = torch.from_numpy((xy - (left, top)) / (right - left, bottom - top)).float()
    sampled = sample_map(torch.from_numpy(descriptors.astype(np.float32)), uv)
    return F.normalize(sampled, dim=1, eps=1e-6).numpy()

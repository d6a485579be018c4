"""Known camera motions, for the tests of alignment and stabilization."""

from dataclasses import replace
from types import SimpleNamespace

import cv2
import numpy as np

from omni.apps.shared.camera.alignment import ShotTracks, check_reference_points
from omni.apps.shared.views.aligner import Aligner
from omni.apps.shared.views.footage import Footage
from omni.apps.shared.views.tracks import FlowTracks
from omni.apps.stabilize import Transforms
from omni.apps.stabilize.border_fill import BorderFiller
from omni.apps.stabilize.estimation import fit_transforms

NUM_FRAMES = 12
REFERENCE_FRAME = 4


def fit_shot(xy, visible, sigma, frame, model, weights=None):
    """Fit the transforms of one shot to (N, T) tracks, as `estimate_transforms` does."""
    tracks = ShotTracks(xy, visible, sigma, weights)
    check_reference_points(tracks, frame, model)
    return fit_transforms(tracks, frame, model)


def make_motion(model):
    """Return (T, 3, 3) transforms from the reference frame to each frame."""
    t = np.arange(NUM_FRAMES) - REFERENCE_FRAME
    maps = np.tile(np.eye(3), (NUM_FRAMES, 1, 1))
    maps[:, 0, 2], maps[:, 1, 2] = 9 * t, -4 * t
    if model != "translation":
        angle, scale = 0.02 * t, 1.01**t
        maps[:, 0, 0] = maps[:, 1, 1] = scale * np.cos(angle)
        maps[:, 1, 0], maps[:, 0, 1] = scale * np.sin(angle), -scale * np.sin(angle)
    if model in ("affine", "perspective"):
        maps[:, 0, 1] += 0.01 * t
    if model == "perspective":
        maps[:, 2, 0] = 2e-5 * t
    return maps


def make_grid(step):
    """Return (N, 2) grid points that cover most of a 640 x 480 frame."""
    return np.stack(np.mgrid[40.0:600:step, 40.0:450:step], -1).reshape(-1, 2)


def make_roll(times, degrees, zoom=1.0):
    """Return (T, 3, 3) maps of a steady roll and zoom about the center of a 640 x 480 frame."""
    maps = [cv2.getRotationMatrix2D((320, 240), float(degrees * t), zoom**t) for t in times]
    return np.array([[*matrix, (0, 0, 1)] for matrix in maps])


def from_matrices(matrices):
    return replace(Transforms.identity(len(matrices)), matrices=matrices)


def from_shifts(shifts):
    return from_matrices(np.array([[[1.0, 0, x], [0, 1, y], [0, 0, 1]] for x, y in shifts]))


def make_filler(frames, camera, moving=None, flow=None):
    """Lock frames on their `camera`, given masks of what moves. By default, no flow is reliable."""
    size = frames[0].shape[:2]
    moving = np.zeros((len(frames), *size), bool) if moving is None else moving
    flow = flow or SimpleNamespace(size=size, compose=lambda t, s, xy: (xy, np.zeros(len(xy))))
    footage = Footage(frames, moving.__getitem__, camera.shots, margin_px=0)
    return BorderFiller(frames, camera, Aligner(FlowTracks(footage, flow), camera.matrices))

"""The check of imported tracks against the flow of a slow pan, which has few key frames."""

import numpy as np
import pytest
from footage import pan
from scipy.ndimage import shift

from omni.correspondences.imported.conversion import Layout, check_against_flow, read_matches
from omni.correspondences.imported.verification import verify_tracks
from omni.errors import OmniError
from omni.geometry.coords import pixel_centers
from omni.pipeline.optimize import preprocess_video
from omni.storage.store import Store

NUM_FRAMES = 31
SPEED_PX = 0.5
SETTINGS = "data.resolution=0 flow.resolution=0 threads=1 flow.workers=1 device=cpu".split()
POINTS = 20 + pixel_centers((64, 64), 8).reshape(-1, 2)
TRACKS = POINTS[:, None] - np.outer(np.arange(NUM_FRAMES), [SPEED_PX, 0])


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    folder = tmp_path_factory.mktemp("pan")
    (image,) = pan(1)
    frames = [shift(image, (0, -SPEED_PX * t), mode="reflect") for t in range(NUM_FRAMES)]
    np.save(folder / "clip.npy", np.uint8(np.clip(frames, 0, 255))[..., None].repeat(3, -1))
    run = preprocess_video(folder / "clip.npy", folder / "run", config="draft", overrides=SETTINGS)
    return Store.open(run.folder)


@pytest.fixture
def check(store, tmp_path):
    def check(xy, frames=""):
        path = tmp_path / "other.npz"
        np.savez(path, tracks=xy, visible=np.isfinite(xy).all(-1))
        tracks = read_matches(path, Layout(frames=frames), store.timeline, store.video_size)
        check_against_flow(path, tracks, store)
        return verify_tracks(tracks, store)

    return check


@pytest.mark.parametrize("stride", [2, 14])
def test_tracks_that_share_no_pair_with_the_flow_are_checked(store, check, stride, caplog):
    covered = np.arange(1, 30, stride)
    assert not np.isin(store.pairs, covered).all(1).any()

    with pytest.raises(OmniError, match="--matches-order"):
        check(TRACKS[:, covered, ::-1], f"1-29x{stride}")

    verdict = check(TRACKS[:, covered], f"1-29x{stride}")
    assert verdict.agreeing == verdict.used == len(TRACKS)
    assert "unchecked" not in caplog.text


def test_tracks_that_cannot_be_compared_are_used_with_a_warning(check, caplog):
    xy = np.full_like(TRACKS, np.nan)
    xy[:, [1, 29]] = TRACKS[:, [1, 29]]
    verdict = check(xy)
    assert verdict.compared == 0 and verdict.used == len(TRACKS)
    assert "other.npz could be compared" in caplog.text and "unchecked" in caplog.text

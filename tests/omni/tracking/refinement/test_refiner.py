"""The refiner on frames with an analytic texture, given tracks with a known error."""

from dataclasses import replace

import cv2
import numpy as np
import pytest
import torch

from omni.correspondences.contradiction import ColorCheck
from omni.correspondences.sources import FIELD, RIGID
from omni.geometry.coords import length, pixel_centers, resize_frame
from omni.io.video.source import open_video
from omni.tracking.errors.details import check_details
from omni.tracking.interface import TrackEstimate
from omni.tracking.original_frames import OriginalFrames
from omni.tracking.refinement.alignment import PatchPose
from omni.tracking.refinement.patch_search import PatchSearch
from omni.tracking.refinement.refiner import Refiner, Templates

SIZE, SCALE, CENTER = (192, 256), 0.25, np.array([128, 96])
PIXELS, RNG = pixel_centers(SIZE), np.random.default_rng(0)
POINTS, ERRORS = CENTER + RNG.uniform(-20, 20, (60, 2)), RNG.normal(0, 0.7, (60, 2))
WAVES, PHASES = RNG.normal(size=(2, 40)) * np.geomspace(0.05, 0.5, 40), RNG.uniform(0, 7, 40)
SHIFT, IDENTITY = np.array([3.3, -1.6]), np.eye(2)


def texture(xy):
    return 120 + 7 * np.sin(xy @ WAVES + PHASES).sum(-1)


@pytest.fixture
def refine(tmp_path):
    def refine(
        first,
        second,
        prior,
        jacobian=IDENTITY,
        sigma=1.4,
        visible=True,
        verify=False,
        dtype=np.uint8,
        source=FIELD,
    ):
        """Return the positions and the estimate of POINTS in a second image."""
        noisy = np.stack([first, second]) + np.random.default_rng(1).normal(0, 1, (2, *SIZE))
        np.save(tmp_path / "frames.npy", np.rint(noisy).clip(0, np.iinfo(dtype).max).astype(dtype))
        video = open_video(tmp_path / "frames.npy")
        video = video if dtype == np.uint8 else video.contrast_enhanced()
        frames = OriginalFrames(lambda: video, video.region(48))
        assert frames.load()
        origins, xy = (torch.tensor(v * SCALE).float() for v in (POINTS, prior))
        ones = torch.ones(len(xy), 1)
        tracks = TrackEstimate.from_positions(xy[:, None], visible * ones, sigma * SCALE * ones)
        linear = torch.tensor(jacobian).float() @ tracks.jacobian
        tracks = replace(tracks, jacobian=linear, unverified=tracks.visible)
        tracks.source.fill_(source)
        starts, refiner = torch.zeros(len(xy), dtype=torch.long), Refiner(frames, xy.device)
        queries = Templates.at_queries(starts, origins)
        found, _, _ = refiner.refine(queries, queries, np.array([1]), tracks)
        if verify:
            small = np.stack([resize_frame(image, frames.region.size) for image in video])
            is_missing = check_details(
                frames, ColorCheck(small), starts, origins, np.array([1]), found
            )
            found = replace(found, mismatched=is_missing)
        return found.xy[:, 0].numpy() / SCALE, found

    return refine


@pytest.mark.parametrize(
    "zoom, angle, gain", [(1, 0, 1), (1.2, 0.8, 0.6), (2.6, 0, 1.1), (0.5, 2, 1)]
)
def test_a_textured_patch_is_found_to_a_tenth_of_a_pixel(refine, zoom, angle, gain):
    linear = zoom * np.array([[np.cos(angle), -np.sin(angle)], [np.sin(angle), np.cos(angle)]])
    second = gain * texture((PIXELS - CENTER - SHIFT) @ np.linalg.inv(linear).T + CENTER)
    truth = (POINTS - CENTER) @ linear.T + CENTER + SHIFT
    xy, found = refine(texture(PIXELS), second, truth + ERRORS, 1.03 * linear)
    error, sigma = length(xy - truth), found.sigma[:, 0].numpy() / SCALE
    assert np.median(error) < 0.1 * max(zoom, 1) and np.median(sigma) < 0.3 * max(zoom, 1)
    assert (error < 2.45 * sigma).mean() > 0.95


@pytest.mark.parametrize("case", ["plain", "covered", "hidden"])
def test_a_track_without_evidence_keeps_its_position_and_sigma(refine, case):
    first = np.full(SIZE, 90) if case == "plain" else texture(PIXELS)
    second = texture(PIXELS[..., ::-1] + 900) if case == "covered" else first
    xy, found = refine(first, second, POINTS + ERRORS, visible=case != "hidden")
    np.testing.assert_allclose(xy, POINTS + ERRORS, atol=1e-3)
    np.testing.assert_allclose(found.sigma / SCALE, 1.4, rtol=1e-3)


def test_stripes_correct_and_narrow_only_the_direction_across_them(refine):
    first, second = (texture((PIXELS - shift) * (1, 0)) for shift in (0, SHIFT))
    xy, found = refine(first, second, POINTS + SHIFT + ERRORS)
    across, along = np.median(np.abs(xy - POINTS - SHIFT - ERRORS * (0, 1)), 0)
    assert across < 0.05 and along < 0.1 and found.aspect.median() < 0.3


def test_creep_is_found_although_the_track_is_certain_of_rest(refine):
    xy, _ = refine(texture(PIXELS), texture(PIXELS - (0.2, 0)), POINTS, sigma=0.01)
    assert (xy - POINTS).mean(0) == pytest.approx((0.2, 0), abs=0.03)


@pytest.mark.parametrize("change, bound", [(0.016, 1.6), (0, 0.06)])
def test_renewal_follows_a_changing_surface_and_does_not_drift_on_a_constant_one(
    tmp_path, change, bound
):
    times, (first, other) = np.arange(100), (texture(PIXELS + k) - 120 for k in (0, 900))
    frames = [np.cos(change * t) * first + np.sin(change * t) * other + 120 for t in times]
    noise = np.random.default_rng(1).normal(0, 2, np.shape(frames))
    np.save(tmp_path / "frames.npy", np.uint8((frames + noise).clip(0, 255)))
    video = open_video(tmp_path / "frames.npy")
    refiner = Refiner(OriginalFrames(lambda: video, video.region(96)), torch.device("cpu"))
    assert refiner.frames.load()
    queries = Templates.at_queries(
        torch.zeros(60, dtype=torch.long), torch.tensor(POINTS / 2).float()
    )
    drifting = torch.tensor(POINTS[:, None] + 0.04 * times[:, None] * ERRORS[:, None]).float() / 2
    tracks = TrackEstimate.from_positions(drifting, torch.ones(60, 100), torch.full((60, 100), 1.5))
    found = refiner.refine(queries, queries, times, tracks)[0].xy
    # The track ends over 3 px off, and a changed surface has nothing left of the query's patch.
    assert np.median(length(2 * found[:, -1].numpy() - POINTS)) < bound
    latest = refiner.refine(queries, queries, times[:50], tracks.select_times(slice(50))).templates[
        1
    ]
    rest = refiner.refine(queries, latest, times[40:], tracks.select_times(slice(40, None)))[0].xy
    np.testing.assert_allclose(rest[:, 10:], found[:, 50:], atol=1e-3)


def test_a_part_that_turns_unnoticed_by_its_track_is_followed_with_one_template(tmp_path):
    times, start = np.arange(40), (POINTS - CENTER) @ (1, 1j)

    def turn(z, t):
        return CENTER + (z * np.exp(0.03j * t))[..., None].view(float)

    frames = [texture(turn((PIXELS - CENTER) @ (1, 1j), -t)).clip(0, 255) for t in times]
    np.save(tmp_path / "frames.npy", np.uint8(frames))
    video = open_video(tmp_path / "frames.npy")
    refiner = Refiner(OriginalFrames(lambda: video, video.region(96)), torch.device("cpu"))
    assert refiner.frames.load()
    lagging = torch.tensor(turn(start[:, None], 0.7 * times) / 2).float()
    queries = Templates.at_queries(torch.zeros(60, dtype=torch.long), lagging[:, 0])
    tracks = TrackEstimate.from_positions(lagging, torch.ones(60, 40), torch.ones(60, 40))
    found = refiner.refine(queries, queries, times, tracks)
    assert length(2 * found.tracks.xy.numpy() - turn(start[:, None], times)).max() < 0.3
    assert not found.templates[1].frame.any()


@pytest.mark.parametrize("brightness", [250, -110])
def test_a_fixed_highlight_or_dust_does_not_hold_the_points_beside_it(refine, brightness):
    spot = brightness * np.exp(-(length(PIXELS - CENTER) ** 2) / 12)
    first, second = (90 + texture(PIXELS - shift) / 4 + spot for shift in (0, SHIFT))
    xy, found = refine(first, second, POINTS + SHIFT + ERRORS, verify=True)
    clearance = np.minimum(length(POINTS - CENTER), length(POINTS + SHIFT - CENTER))
    beside, error = (clearance > 7) & (clearance < 16), length(xy - POINTS - SHIFT)
    assert np.median(error[beside]) < 0.5 and error[beside].max() < length(ERRORS).max()
    assert found.visible[beside].all()


def test_an_edge_between_plain_areas_is_not_taken_for_a_spot(refine):
    first, second = (125 + 90 * np.tanh(PIXELS - CENTER - shift)[..., 0] for shift in (0, SHIFT))
    xy, _ = refine(first, second, POINTS + SHIFT + [1, 0])
    beside = abs(abs(POINTS - CENTER)[:, 0] - 9) < 3
    assert np.median(abs(xy - POINTS - SHIFT)[beside, 0]) < 0.4


def test_detail_of_less_than_one_gray_level_is_aligned_in_16_bits(refine):
    def render(xy):
        return np.where(xy[..., 1] < 140, 30000, 500) + 130 * xy[..., 0] + texture(xy)

    prior = POINTS + SHIFT + ERRORS
    xy, _ = refine(render(PIXELS), render(PIXELS - SHIFT), prior, dtype=np.uint16)
    assert np.median(length(xy - POINTS - SHIFT)) < np.median(length(ERRORS)) / 2


def test_a_point_is_lost_where_its_dot_has_left_the_surface(refine):
    dot = 120 * (length(PIXELS - POINTS[0]) < 3)
    _, found = refine(
        texture(PIXELS) / 2 + dot, texture(PIXELS) / 2, POINTS, sigma=0.2, verify=True
    )
    assert found.mismatched[0]
    assert not found.mismatched[length(POINTS - POINTS[0]) > 5].any()


@pytest.mark.parametrize("surface", ["plain", "texture", "dots"])
@pytest.mark.parametrize("blur, gain", [((1, 1), 0.4), ((9, 9), 1), ((15, 1), 1)])
def test_blur_and_shade_contradict_nothing(refine, surface, blur, gain):
    dots = 50.0 + 180 * (length(PIXELS[:, :, None] - POINTS[:3]).min(2) < 4)
    first = {"plain": 0 * dots + 90, "texture": texture(PIXELS), "dots": dots}[surface]
    _, found = refine(first, gain * cv2.blur(first, blur), POINTS, sigma=0.2, verify=True)
    assert not found.mismatched[:3].any() and found.mismatched.sum() <= 6


def test_the_kernel_equals_the_tensor_operations_also_at_borders_and_spots(refine, monkeypatch):
    shift, spot = np.array([105.3, -74.6]), 300 * (length(PIXELS - CENTER) < 3)
    images = texture(PIXELS) / 3 + spot, texture(PIXELS - shift) / 3
    xy, found = refine(*images, POINTS + shift + ERRORS, 1.03 * IDENTITY)
    monkeypatch.setattr(PatchSearch, "_prepare_kernel", PatchSearch._prepare_tensors)
    expected_xy, expected = refine(*images, POINTS + shift + ERRORS, 1.03 * IDENTITY)
    assert np.median(length(xy - POINTS - shift)) < 0.2
    np.testing.assert_allclose(xy, expected_xy, atol=5e-3)
    np.testing.assert_allclose(found.sigma, expected.sigma, rtol=0.01)


@pytest.mark.parametrize("dtype, gain", [(np.uint8, 1), (np.uint16, 256)])
@pytest.mark.parametrize("prepare", ["_prepare_kernel", "_prepare_tensors"])
def test_shared_templates_and_early_stops_give_the_results_of_single_patches(
    tmp_path, monkeypatch, prepare, dtype, gain
):
    frames = [gain * texture(PIXELS - t * SHIFT).clip(0, 255) for t in range(4)]
    np.save(tmp_path / "frames.npy", np.array(frames, dtype))
    source = open_video(tmp_path / "frames.npy").contrast_enhanced()
    video = OriginalFrames(lambda: source, source.region(0))
    assert video.load()
    pairs, origins = (
        torch.tensor([[0, 1], [0, 2], [0, 3]] * 20),
        torch.tensor(POINTS[:20].repeat(3, 0)),
    )
    truth, identity = origins + pairs[:, 1:] * torch.tensor(SHIFT), torch.eye(2).repeat(60, 1, 1)
    prior = PatchPose((truth + torch.tensor(ERRORS)).float(), identity, identity)
    locate = PatchSearch(video, origins.device).locate
    alone = [locate(pairs[[k]], origins[[k]].float(), prior.subset([k]))[0].xy for k in range(60)]
    monkeypatch.setattr(PatchSearch, "_prepare_kernel", getattr(PatchSearch, prepare))
    found = PatchSearch(video, origins.device).locate(pairs, origins.float(), prior)[0].xy
    np.testing.assert_allclose(found, torch.cat(alone), atol=5e-3)
    assert (found - truth).norm(dim=1).median() < 0.05


def test_patches_of_more_frames_than_are_kept_are_found_alike(tmp_path, monkeypatch):
    shift = np.float32([0.4, -0.3])
    frames = [texture(PIXELS - t * shift).clip(0, 255) for t in range(12)]
    np.save(tmp_path / "frames.npy", np.array(frames, np.uint8))
    source = open_video(tmp_path / "frames.npy")
    pairs = torch.tensor([[5 * k % 12, (5 * k + 1) % 12] for k in range(20)])
    origins, identity = torch.tensor(POINTS[:20]).float(), torch.eye(2).repeat(20, 1, 1)
    truth = origins + pairs.diff() * torch.tensor(shift)
    found = []
    for slots in 4, 12:
        monkeypatch.setattr("omni.tracking.frame_cache.MAX_SLOTS", slots)
        video = OriginalFrames(lambda: source, source.region(0))
        assert video.load()
        prior = PatchPose(truth + 0.5, identity, identity)
        found.append(PatchSearch(video, origins.device).locate(pairs, origins, prior)[0].xy)
    np.testing.assert_array_equal(*found)
    assert (found[0] - truth).norm(dim=1).quantile(0.9) < 0.1


@pytest.mark.slow
@pytest.mark.simulated
def test_gpu_with_room_for_few_frames_returns_the_patches_in_order(tmp_path, monkeypatch):
    from simulated.devices import simulated

    shift = np.float32([0.4, -0.3])
    frames = [texture(PIXELS - t * shift).clip(0, 255) for t in range(12)]
    np.save(tmp_path / "frames.npy", np.array(frames, np.uint8))
    source = open_video(tmp_path / "frames.npy").contrast_enhanced()
    video = OriginalFrames(lambda: source, source.region(0))
    assert video.load()
    pairs = torch.tensor([[5 * k % 12, (5 * k + 1) % 12] for k in range(20)])
    origins, identity = torch.tensor(POINTS[:20]).float(), torch.eye(2).repeat(20, 1, 1)
    truth = origins + pairs.diff() * torch.tensor(shift)
    monkeypatch.setattr("omni.tracking.refinement.patch_search.MAX_DEVICE_PIXELS", 1)
    with simulated():
        search = PatchSearch(video, torch.device("cuda:0"))
        found = search.locate(pairs, origins, PatchPose(truth + 0.5, identity, identity))[0]
    assert (found.xy - truth).norm(dim=1).quantile(0.9) < 0.1


def test_a_carried_position_follows_texture_but_not_shading(refine):
    truth = POINTS + SHIFT
    xy, _ = refine(texture(PIXELS), texture(PIXELS - SHIFT), truth + ERRORS, sigma=4, source=RIGID)
    assert np.median(length(xy - truth)) < 0.1

    shading = 120 + 60 * np.sin(PIXELS[..., 0] / 8)
    turned = POINTS + (2, 0)
    assert np.median(length(refine(shading, shading, turned, sigma=4)[0] - turned)) > 1
    xy, found = refine(shading, shading, turned, sigma=4, source=RIGID)
    assert xy == pytest.approx(turned, abs=0.01)
    assert found.sigma.min() > 3.9 * SCALE

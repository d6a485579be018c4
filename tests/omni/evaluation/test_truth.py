"""Test loading ground truth and predictions, including from malicious files."""

import os
import pickle

import numpy as np
import pytest

from omni.errors import OmniError
from omni.evaluation.truth import load_truth
from omni.geometry.timeline import Timeline
from omni.io.tracks.api import Tracks
from scripts.synthetic.clip import make_clip


def make_entry(seed=0, points=3, frames=4, size=(6, 8)):
    rng = np.random.default_rng(seed)
    occluded = np.zeros((points, frames), bool)
    occluded[0, 0] = occluded[1, :] = True
    return {
        "video": rng.integers(0, 255, (frames, *size, 3), dtype=np.uint8),
        "points": rng.random((points, frames, 2)),
        "occluded": occluded,
    }


def write_pickle(path, value, protocol=4):
    path.write_bytes(pickle.dumps(value, protocol))
    return path


def test_frame_size_is_taken_from_the_video(tmp_path):
    make_clip("blank", 3, (32, 48)).save_clip(tmp_path / "clip.npz")
    truth = load_truth(tmp_path / "clip.npz")
    assert truth.size == (32, 48)
    assert truth.tracks.shape == (256, 3, 2) and truth.annotated.all()
    assert truth.mask_area is None
    row, frame = np.arange(256), truth.query_points[:, 0].astype(int)
    xy = truth.tracks[row, frame]
    np.testing.assert_allclose(xy, truth.query_points[:, :0:-1], atol=1e-3)


def test_sparse_joint_annotations_are_loaded_with_mask_areas(tmp_path):
    tracks = np.full((2, 90, 2), np.nan)
    tracks[:, ::5] = 100
    annotated = np.isfinite(tracks[..., 0])
    arrays = {"tracks": tracks, "visible": annotated, "annotated": annotated}
    np.savez(tmp_path / "truth.npz", **arrays, size=[480, 854], mask_area=np.ones(90))
    truth = load_truth(tmp_path / "truth.npz")
    assert truth.size == (480, 854) and truth.mask_area.shape == (90,)
    assert 0 < truth.annotated.mean() < 0.5
    assert np.isfinite(truth.tracks[truth.annotated]).all()


@pytest.mark.parametrize("protocol", [2, 3, 4, 5])
def test_a_clip_is_chosen_by_name_and_scaled_to_its_frames(tmp_path, protocol):
    clips = {"bear": make_entry(0), "goat": make_entry(1)}
    path = write_pickle(tmp_path / "davis.pkl", clips, protocol)
    truth = load_truth(f"{path}:goat")
    assert truth.size == (6, 8)
    kept = [0, 2]  # the second point is never visible
    expected = clips["goat"]["points"][kept] * [8, 6]
    expected[clips["goat"]["occluded"][kept]] = np.nan
    np.testing.assert_allclose(truth.tracks, expected, rtol=1e-6)
    np.testing.assert_array_equal(truth.visible, ~clips["goat"]["occluded"][kept])
    assert truth.query_points[:, 0].tolist() == [1, 0]
    np.testing.assert_allclose(truth.query_points[0, :0:-1], expected[0, 1], rtol=1e-6)


def test_clips_of_a_list_are_named_by_index_and_fortran_arrays_keep_their_order(tmp_path):
    clips = [make_entry(0), make_entry(1)]
    clips[1]["points"] = np.asfortranarray(clips[1]["points"].astype(">f4"))
    path = write_pickle(tmp_path / "stacking.pkl", clips)
    expected = clips[1]["points"][[0, 2]] * [8, 6]
    np.testing.assert_allclose(load_truth(f"{path}:1").tracks, expected, rtol=1e-6)
    with pytest.raises(OmniError, match="stacking.pkl:NAME.* 0, 1"):
        load_truth(path)
    with pytest.raises(OmniError, match="NAME.* 0, 1"):
        load_truth(f"{path}:2")


def test_a_pickle_of_one_clip_needs_no_name(tmp_path):
    path = write_pickle(tmp_path / "one.pkl", {"goat": make_entry()})
    np.testing.assert_array_equal(load_truth(path).tracks, load_truth(f"{path}:goat").tracks)


class MaliciousPayload:
    def __reduce__(self):
        return os.mkdir, ("/tmp/omni-evil-was-here",)


class ForgedDtype:
    """A dtype whose state claims that it holds Python objects."""

    def __reduce__(self):
        return np.dtype, ("O8", False, True), (3, "|", None, None, None, -1, -1, 0)


@pytest.mark.parametrize(
    "payload",
    [
        MaliciousPayload(),
        {"goat": MaliciousPayload()},
        {"goat": {"points": MaliciousPayload()}},
        np.array([MaliciousPayload()], object),
    ],
)
def test_a_pickle_cannot_call_anything(tmp_path, payload):
    path = write_pickle(tmp_path / "evil.pkl", payload)
    with pytest.raises(OmniError, match="plain arrays"):
        load_truth(path)
    assert not os.path.exists("/tmp/omni-evil-was-here")


@pytest.mark.parametrize("payload", [ForgedDtype(), np.float64(1), {"a": np.array(["text"])}])
def test_a_pickle_cannot_build_anything_but_arrays_of_numbers(tmp_path, payload):
    with pytest.raises(OmniError, match="is not allowed"):
        load_truth(write_pickle(tmp_path / "odd.pkl", payload))


@pytest.mark.parametrize(
    "content", [b"", b"\x80\x04", b"hello", pickle.dumps({"a": make_entry()})[:-60]]
)
def test_a_damaged_pickle_is_rejected(tmp_path, content):
    path = tmp_path / "broken.pkl"
    path.write_bytes(content)
    with pytest.raises(OmniError, match="broken.pkl"):
        load_truth(path)


def test_a_pickle_that_decodes_the_same_text_repeatedly_is_rejected(tmp_path):
    """One megabyte of text would expand to a terabyte in memory."""
    text, million = b"x" * 1000000, 1 << 20
    head = b"\x80\x04]\x94(c_codecs\nencode\n\x94X" + len(text).to_bytes(4, "little") + text
    head += b"\x94X\x06\x00\x00\x00latin1\x94\x86R"
    again = b"h\x01h\x02h\x03\x86R"
    path = tmp_path / "bomb.pkl"
    path.write_bytes(head + again * million + b"e.")
    with pytest.raises(OmniError, match="file size"):
        load_truth(path)


def test_wrong_structure_says_what_is_missing(tmp_path):
    incomplete = {"goat": {"points": np.zeros((2, 3, 2))}}
    with pytest.raises(OmniError, match="goat.* occluded"):
        load_truth(write_pickle(tmp_path / "a.pkl", incomplete))
    with pytest.raises(OmniError, match="dict or list"):
        load_truth(write_pickle(tmp_path / "b.pkl", 3))
    with pytest.raises(OmniError, match="cannot be read"):
        load_truth(tmp_path / "none.pkl")
    with pytest.raises(OmniError, match="does not exist"):
        load_truth(tmp_path / "none.npz")


def test_an_npz_of_wrong_shapes_is_rejected(tmp_path):
    good = {
        "tracks": np.zeros((2, 3, 2)),
        "visible": np.ones((2, 3), bool),
        "query_points": np.zeros((2, 3)),
        "size": np.array([4, 4]),
    }
    path = tmp_path / "truth.npz"

    def load(**changes):
        np.savez(
            path, **{key: value for key, value in (good | changes).items() if value is not None}
        )
        return load_truth(path)

    assert load().query_points.dtype == np.float32
    assert load(query_points=None).query_points.shape == (2, 3)
    for changes, message in (
        ({"size": None}, "`size`"),
        ({"visible": np.ones((3, 2), bool)}, r"visible and annotated \(N, T\)"),
        ({"tracks": np.zeros((2, 3, 3))}, r"tracks must be \(N, T, 2\)"),
        ({"query_points": np.zeros((3, 3))}, "for each track"),
        ({"query_points": np.full((2, 3), 7.0)}, "with t from 0 to 2"),
        ({"mask_area": np.ones(2)}, "mask_area.* 3 frames"),
    ):
        with pytest.raises(OmniError, match=message):
            load(**changes)


def test_cotracker_arrays_move_by_half_a_pixel_and_change_their_axes(tmp_path):
    rng = np.random.default_rng(0)
    arrays = {
        "pred_tracks": rng.random((1, 5, 3, 2)),
        "pred_visibility": rng.random((1, 5, 3, 1)),
        "queries": np.array([[[2.0, 10.0, 20.0]] * 3]),
        "size": np.array([30, 40]),
    }
    np.savez(tmp_path / "a.npz", **arrays)
    tracks = Tracks.load(tmp_path / "a.npz")
    assert tracks.size == (30, 40) and tracks.query_points[0].tolist() == [2, 20.5, 10.5]
    expected = arrays["pred_tracks"][0].swapaxes(0, 1) + 0.5
    np.testing.assert_allclose(tracks.tracks, expected, rtol=1e-6)
    np.testing.assert_array_equal(tracks.visible, arrays["pred_visibility"][0, ..., 0].T > 0.5)
    assert np.isnan(tracks.sigma).all()
    arrays |= {"pred_tracks": arrays["pred_tracks"][0], "pred_visibility": tracks.visible.T}
    np.savez(tmp_path / "b.npz", **arrays)
    again = Tracks.load(tmp_path / "b.npz")
    np.testing.assert_array_equal(again.tracks, tracks.tracks)
    np.testing.assert_array_equal(again.visible, tracks.visible)


def test_incomplete_cotracker_arrays_say_what_to_add(tmp_path):
    arrays = {"pred_tracks": np.zeros((1, 5, 3, 2)), "pred_visibility": np.ones((1, 5, 3), bool)}
    np.savez(tmp_path / "a.npz", **arrays)
    with pytest.raises(OmniError, match="--size"):
        Tracks.load(tmp_path / "a.npz")
    np.savez(tmp_path / "b.npz", **arrays, queries=np.zeros((1, 4, 3)), size=[3, 4])
    with pytest.raises(OmniError, match="queries must be"):
        Tracks.load(tmp_path / "b.npz")
    arrays["pred_tracks"] = np.zeros((2, 5, 3, 2))
    np.savez(tmp_path / "c.npz", **arrays, queries=np.zeros((1, 3, 3)), size=[3, 4])
    with pytest.raises(OmniError, match="pred_tracks must be"):
        Tracks.load(tmp_path / "c.npz")


def test_raw_cotracker_and_tapir_outputs_are_loaded(tmp_path):
    """Their outputs contain neither the queries nor the frame size."""
    positions = np.random.default_rng(0).uniform(1, 20, (3, 5, 2)).astype(np.float32)
    visible = np.arange(5) >= np.array([[0], [2], [5]])  # the last point is never seen
    np.savez(tmp_path / "tapir.npz", tracks=positions, visibles=visible)
    cotracker = {
        "pred_tracks": positions.swapaxes(0, 1)[None] - 0.5,
        "pred_visibility": visible.T[None],
    }
    np.savez(tmp_path / "cotracker.npz", **cotracker)
    for name in ("tapir", "cotracker"):
        tracks = Tracks.load(tmp_path / f"{name}.npz", size=(30, 40))
        np.testing.assert_allclose(tracks.tracks, positions, atol=1e-5)
        assert (tracks.visible == visible).all() and tracks.size == (30, 40), name
        expected = [
            [0, *positions[0, 0, ::-1]],
            [2, *positions[1, 2, ::-1]],
            [0, *positions[2, 0, ::-1]],
        ]
        np.testing.assert_allclose(tracks.query_points, expected, atol=1e-5)


def test_omni_tracks_are_loaded_as_predictions(tmp_path):
    ones = np.ones((2, 3), np.float32)
    points, timeline = np.ones((2, 3), np.float32), Timeline.uniform(3, 9)
    tracks = Tracks(
        ones[..., None] * ones[0, :2], ones > 0, ones, ones, ones, points, (4, 5), timeline
    )
    tracks.save(tmp_path / "tracks.npz")
    assert Tracks.load(tmp_path / "tracks.npz").size == (4, 5)


def test_annotated_occlusions_without_a_position_are_scored(tmp_path):
    tracks = np.full((1, 6, 2), 5, np.float32)
    visible = np.arange(6)[None] < 3
    tracks[~visible] = np.nan
    arrays = {"tracks": tracks, "visible": visible, "size": np.array([16, 16])}
    arrays |= {"query_points": np.array([[0, 5, 5]], np.float32)}
    np.savez(tmp_path / "a.npz", **arrays, annotated=np.ones((1, 6), bool))
    np.savez(tmp_path / "b.npz", **arrays)
    assert load_truth(tmp_path / "a.npz").annotated.all()
    assert (load_truth(tmp_path / "b.npz").annotated == visible).all(), "NaN means unannotated"

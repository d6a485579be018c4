"""Dataset layouts, clip selection, and the cache of unpacked videos."""

import io
import pickle

import numpy as np
import pytest
from PIL import Image

from omni.errors import OmniError
from omni.evaluation import datasets
from omni.evaluation.datasets import load_clips
from omni.io.video.source import open_video


def make_entry(seed=0):
    video = np.random.default_rng(seed).integers(0, 256, (3, 32, 48, 3), np.uint8)
    points = np.full((1, 3, 2), [0.25, 0.5], np.float32)
    return {"video": video, "points": points, "occluded": np.array([[False, True, False]])}


def load_pickle(folder, content, *patterns):
    (folder / "set.pkl").write_bytes(pickle.dumps(content))
    return load_clips([folder], folder / "cache", patterns)


def test_davis_is_unpacked_losslessly_without_occluded_positions(tmp_path):
    (clip,) = load_pickle(tmp_path, {"bear": make_entry(), "goat": make_entry(1)}, "g*")
    assert clip.name == "goat" and len(list(tmp_path.rglob("frames"))) == 1
    np.testing.assert_array_equal(list(open_video(clip.frames)), make_entry(1)["video"])
    np.testing.assert_array_equal(clip.truth.tracks[0], [[12, 16], [np.nan] * 2, [12, 16]])
    assert clip.truth.annotated.all()


def test_rgb_stacking_keeps_occluded_positions(tmp_path):
    clips = load_pickle(tmp_path, [make_entry(), make_entry(1)])
    assert [clip.name for clip in clips] == ["set-0", "set-1"]
    assert clips[0].truth.tracks[0, 1].tolist() == [12, 16]


@pytest.mark.parametrize("container", [list, np.array, lambda frames: np.array(frames, object)])
def test_kinetics_jpegs_are_written_unchanged(tmp_path, container):
    entry, jpegs = make_entry(), []
    for frame in entry["video"]:
        Image.fromarray(frame).save(buffer := io.BytesIO(), "JPEG")
        jpegs.append(buffer.getvalue())
    (clip,) = load_pickle(tmp_path, [entry | {"video": container(jpegs)}])
    assert [file.read_bytes() for file in sorted(clip.frames.iterdir())] == jpegs
    np.testing.assert_array_equal(clip.truth.tracks[0, :2], [[12, 16], [np.nan] * 2])


def test_pickle_is_read_again_only_after_a_change(tmp_path, monkeypatch):
    load_pickle(tmp_path, [make_entry(), make_entry()])
    (clip,) = load_pickle(tmp_path, [make_entry(1)])
    np.testing.assert_array_equal(list(open_video(clip.frames)), make_entry(1)["video"])
    monkeypatch.setattr(datasets, "read_tapvid", lambda path: pytest.fail("read again"))
    assert load_clips([tmp_path], tmp_path / "cache") == [clip]


def test_clip_names_cannot_escape_the_output_folder(tmp_path):
    assert load_pickle(tmp_path, {"../../goat": make_entry()})[0].name == "goat"


def test_equal_names_are_prefixed_with_their_dataset(tmp_path):
    folders = [tmp_path / "davis", tmp_path / "real"]
    for folder in folders:
        (folder / "dog").mkdir(parents=True)
        (folder / "dog" / "truth.npz").touch()
    assert [clip.name for clip in load_clips(folders, tmp_path)] == ["davis-dog", "real-dog"]


@pytest.mark.parametrize(
    ("video", "message"),
    [(None, "one image for each"), ([b"x"] * 3, "valid JPEG"), (np.ones((3, 8, 8, 3)), "uint8")],
)
def test_invalid_video_is_reported_with_its_clip(tmp_path, video, message):
    with pytest.raises(OmniError, match=f"clip goat.*{message}"):
        load_pickle(tmp_path, {"goat": make_entry() | {"video": video}})


def test_empty_selection_is_an_error(tmp_path):
    with pytest.raises(OmniError, match="no clips in"):
        load_clips([tmp_path], tmp_path)
    with pytest.raises(OmniError, match="'gaot'.* goat"):
        load_pickle(tmp_path, {"goat": make_entry()}, "gaot")


def test_an_unpacked_clip_numbers_its_truth_like_its_frames(tmp_path):
    tracks, visible = np.full((1, 3, 2), 12.0), np.ones((1, 3), bool)
    arrays = {"video": make_entry()["video"], "frame_numbers": [101, 102, 103]}
    np.savez(tmp_path / "shot.npz", tracks=tracks, visible=visible, **arrays)
    (clip,) = load_clips([tmp_path / "shot.npz"], tmp_path / "cache")
    np.testing.assert_array_equal(clip.truth.tracks, tracks)
    assert clip.truth.timeline is None and open_video(clip.frames).timeline.numbers[0] == 0

"""The measures of real tabletop clips, on hand-made labels and tracks."""

import numpy as np
import pytest

from benchmarks.accuracy.clips import LabeledVideo
from benchmarks.accuracy.measures import Prediction
from benchmarks.accuracy.tabletop import LabelMaps, score_tabletop
from omni.evaluation.metrics import evaluate
from omni.evaluation.truth import load_truth
from omni.io.tracks.api import Tracks
from omni.io.video.writing import write_video

VIDEO = LabeledVideo("mug", "labels", range(3))


@pytest.fixture
def clip(tmp_path):
    """Folder of a clip of three frames, in which a mug moves by 40 pixels to the right."""
    labels = np.full((2, 100, 120), 2, np.uint8)
    labels[0, 10:40, 10:30] = 1
    labels[1, 10:40, 50:70] = 1
    whole = [[False, True], [False, False]]
    maps = LabelMaps([0, 2], labels, ["mug", "table"], whole, upright=[True, False])
    video_path, labels_path = VIDEO.locate_inputs(tmp_path)
    for path in video_path, labels_path:
        path.parent.mkdir()
    np.savez(labels_path, **maps._asdict())
    write_video(video_path, np.zeros((4, 200, 240, 3), np.uint8), 30)
    return VIDEO.prepare(tmp_path, tmp_path / "clips")


def test_a_labeled_clip_has_queries_but_neither_masks_nor_true_tracks(clip):
    assert len(list(clip.glob("frames/*"))) == 3
    assert not (clip / "masks").exists()
    truth = load_truth(clip / "truth.npz")
    assert truth.size == (200, 240)
    assert evaluate(Tracks.load(clip / "truth.npz"), truth, "given")["AJ"] is None


def test_each_measure_counts_its_own_points(clip):
    points = [  # start, end, visibility, sigma
        ((40, 25), (40.9, 25), True, 0.1),  # right, near the mug
        ((40, 30), (40, 30), False, 0.1),  # hidden, near the mug
        ((100, 90), (103, 90), True, 0.7),  # confidently wrong
        ((100, 90), (103, 90), True, 0.8),  # wrong, but unsure
        ((100, 90), (101.5, 90), True, 0.1),  # slightly wrong
        ((31, 25), (90, 90), True, 0.1),  # too close to an outline
        *[((60, 25), (60, 25), k < 6, 0.1) for k in range(60)],  # covered
        ((20, 20), (71, 21), True, 0.1),  # in place, within the margin
        ((20, 20), (60, 23), True, 0.1),  # kept, but lower
        ((20, 20), (20, 20), True, 0.1),  # astray
        ((20, 20), (60, 20), False, 0.1),  # lost
    ]
    start, end, visible, sigma = map(np.array, zip(*points, strict=True))
    np.savez(
        clip / "found.npz",
        tracks=2 * np.stack([start, start, end], axis=1),
        visible=np.column_stack([np.ones_like(visible), visible, visible]),
        sigma=2 * np.column_stack([sigma] * 3),
        size=(200, 240),
    )

    scores = score_tabletop(Prediction(Tracks.load(clip / "found.npz"), VIDEO, clip, "given"))
    values = {
        f"{part} {name}": scores[part][name].value for part in scores for name in scores[part]
    }
    assert values == pytest.approx(
        {
            "table right": 20,
            "table right near objects": 50,
            "table confidently wrong": 20,
            "table median sigma": 0.1,
            "table within 2 sigma": 20,
            "table sigma loss": 52.2,
            "table visible while covered": 10,
            "mug kept": 50,
            "mug astray": 25,
            "mug in place": 25,
        },
        rel=0.004,
    )

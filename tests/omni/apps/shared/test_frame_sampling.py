"""Reading a few frames of a video."""

import numpy as np
from PIL import Image

from omni.apps.shared.sampling import MIN_SEEK_FRAMES, read_samples
from omni.io.video.source import open_video
from tests.footage import write_movie


def test_the_images_between_the_samples_are_not_read(tmp_path):
    for t in range(6):
        Image.new("RGB", (32, 32), (40 * t, 0, 0)).save(tmp_path / f"{t}.png")
    video = open_video(tmp_path)
    (tmp_path / "2.png").unlink()
    assert [frame[0, 0, 0] for frame in read_samples(video, np.array([0, 3, 4]))] == [0, 120, 160]


def test_samples_of_a_movie_are_the_same_with_and_without_seeking(tmp_path):
    count = MIN_SEEK_FRAMES + 20
    write_movie(
        tmp_path / "a.mov", np.random.default_rng(0).integers(0, 256, (count, 32, 32, 3), "u1")
    )
    video = open_video(tmp_path / "a.mov")
    indices = np.array([1, 4, count - 5, count - 1])
    np.testing.assert_array_equal(
        list(read_samples(video, indices)), np.array(list(video))[indices]
    )

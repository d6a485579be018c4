"""Inverse ST maps of exact tracks, and smart vectors.

In `plate_run`, the background moves by (-2, -1) px per frame and a 30 px square by (3, 1).
"""

import shutil
from types import SimpleNamespace

import numpy as np
import OpenImageIO as oiio
import pytest

import omni
from omni import export_maps
from omni.geometry.coords import inside, pixel_centers
from omni.geometry.region import Region
from omni.tracking import Edit
from omni.tracking.motion_maps import compute_inverse_stmaps, compute_smart_vectors

REGION = Region((80, 120), (10, 6), (70, 100), (35, 50))
PIXELS = pixel_centers(REGION.video)


def invert(stride, move, is_visible):
    """Return the positions (H, W, 2) and the alpha of the inverse map of exact tracks."""
    queries = REGION.grid_queries(0, stride)
    xy = queries[:, None, :0:-1]
    tracks = SimpleNamespace(
        tracks=move(xy), visible=is_visible(xy), query_points=queries, size=REGION.video
    )
    tracks.confidence = 0.9 * tracks.visible
    (maps,) = compute_inverse_stmaps(tracks, stride, REGION)
    return np.dstack([maps["R"], 1 - maps["G"]]) * REGION.video[::-1], maps["A"] > 0


@pytest.mark.parametrize("stride", [1, 3, 8, 200])
def test_inverse_of_no_motion_covers_exactly_the_region(stride):
    source, alpha = invert(stride, lambda xy: xy, REGION.contains)
    np.testing.assert_array_equal(alpha, REGION.contains(PIXELS))
    np.testing.assert_allclose(source[alpha], PIXELS[alpha], atol=1e-3)


def test_zoom_leaves_no_holes():
    source, alpha = invert(2, lambda xy: 5 * (xy - 50) + 50, REGION.contains)
    np.testing.assert_array_equal(alpha, REGION.contains(PIXELS))
    np.testing.assert_allclose(source[alpha], (PIXELS[alpha] - 50) / 5 + 50, atol=1e-3)


def test_frame_without_visible_points_is_transparent():
    assert not invert(4, lambda xy: xy, lambda xy: xy[..., 0] < 0)[1].any()


def test_square_covers_the_background_and_reveals_a_hole():
    def on_square(xy):
        return inside(xy - (30, 20), (30, 30))

    source, alpha = invert(
        2,
        lambda xy: xy + on_square(xy)[..., None] * np.float32([40, 0]),
        lambda xy: ~on_square(xy - (40, 0)),
    )
    square, above = np.s_[23:47, 73:97], np.s_[6:17, 10:110]
    assert alpha[square].all() and alpha[above].all() and not alpha[23:47, 33:57].any()
    np.testing.assert_allclose(source[square], PIXELS[square] - (40, 0), atol=1e-3)
    np.testing.assert_allclose(source[above], PIXELS[above], atol=1e-3)


def test_smart_vectors_span_one_two_and_four_frames(plate_run, tmp_path):
    written = export_maps(plate_run, tmp_path / "v.####.exr", "smartvector")
    for t, gap, name in ((0, 4, "n"), (4, 4, "p"), (2, 2, "n"), (3, 1, "p")):
        source = oiio.ImageInput.open(str(written[t]))
        names, image = source.spec().channelnames, source.read_image("float")
        layer = f"smartvector_f{gap:02d}_v01.{name}"
        u, v = (image[80:90, 10:30, names.index(f"{layer}_{axis}")] for axis in "uv")
        sign = 1 if name == "n" else -1
        np.testing.assert_allclose(
            (np.median(u), np.median(v)), (-2 * gap * sign, gap * sign), atol=0.2
        )
        empty = names.index("smartvector_f08_v01.n_u")
        assert not image[..., empty].any()  # there is no frame 8


def compute_first_vectors(run, down=False):
    motion = run.scene.flow_graph, run.store.region, run.optional_field, run.control_points()
    return next(compute_smart_vectors(*motion, down))


def test_smart_vectors_follow_occluded_pixels(plate_run):
    channels = compute_first_vectors(plate_run)
    covered_later = channels["smartvector_f04_v01.n_u"][30:50, 74:86]
    assert np.median(covered_later) == pytest.approx(-8, abs=1)


def test_smart_vectors_follow_a_pin_without_a_field(plate_run, tmp_path):
    pin = Edit("pin", (0, 35.5, 55.5), 4, x=90.5, y=60.5)
    run = omni.load(shutil.copytree(plate_run.folder, tmp_path / "run"), video=plate_run.video)
    run.edits.add(pin)
    channels = compute_first_vectors(run.without_fit(), down=True)
    vector = [channels[f"smartvector_f04_v01.n_{axis}"][35, 55] for axis in "uv"]
    np.testing.assert_allclose(vector, (35, 25), atol=0.5)

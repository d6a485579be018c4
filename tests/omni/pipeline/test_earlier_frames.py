"""Runs whose frames were stored as an earlier release read their input."""

import numpy as np
import pytest
import tifffile

import omni
from omni.io.video import media, source
from omni.pipeline import locate_run, open_run
from omni.storage.stage import FLOW
from omni.storage.store import Store
from tests.commands import FAST_OPTIONS, run_cli
from tests.footage import convert_colors, encode_hdr, linear, pan, write_movie

HLG = "arib-std-b67"
APERTURE = 8, 8, 112, 80
FRAMES = pan(3)[..., None] * [1, 0.8, 0.6]


def make_earlier_run(folder, monkeypatch, *options, aperture=None, hdr=""):
    """Preprocess a movie as version 0.1 did, and return it with the run folder."""
    frames = encode_hdr(linear(FRAMES), hdr) if hdr else np.uint8(FRAMES)
    clip = write_movie(folder / "clip.mov", frames, aperture=aperture, hdr=hdr)
    select = source.select_frames
    with monkeypatch.context() as patch:
        patch.setattr(source, "select_frames", lambda m, f, c: select(m.keep_border(), f, c, False))
        assert run_cli("preprocess", clip, "-o", folder / "run", *FAST_OPTIONS, *options) == 0
    return clip, folder / "run"


@pytest.mark.parametrize("aperture, hdr", [(APERTURE, ""), (None, HLG), (APERTURE, HLG)])
def test_queries_are_refined_in_the_stored_frames(tmp_path, monkeypatch, aperture, hdr):
    _, folder = make_earlier_run(tmp_path, monkeypatch, aperture=aperture, hdr=hdr)
    run = omni.load(folder)
    assert run.video.size == (96, 128) and run.video.tone_map is None
    tracks = run.tracks([[0, 48, 64]])
    assert tracks.refined and tracks.raster is None
    np.testing.assert_allclose(tracks.tracks[0, 2], (60, 46), atol=0.2)


def test_processing_keeps_the_coordinates(tmp_path, monkeypatch):
    region = "--region", "64,0,64,96"  # which does not fit in the aperture
    _, folder = make_earlier_run(tmp_path, monkeypatch, *region, aperture=APERTURE)
    keys = Store(folder).keys
    assert run_cli("preprocess", folder) == 0
    assert Store(folder).keys == keys


def test_processing_repeats_hdr_frames_once(tmp_path, monkeypatch, caplog):
    clip, folder = make_earlier_run(tmp_path, monkeypatch, aperture=APERTURE, hdr=HLG)
    for is_outdated in True, False:
        keys = Store(folder).keys
        caplog.clear()
        assert run_cli("preprocess", folder) == 0
        assert (Store(folder).keys["frames"] != keys["frames"]) == is_outdated
        assert ("HDR" in caplog.text) == is_outdated
    video = omni.load(folder).video
    assert video.size == (96, 128) and video.tone_map == source.open_video(clip).tone_map


@pytest.mark.parametrize("is_complete", [True, False])
def test_applications_use_the_stored_frames(tmp_path, monkeypatch, is_complete):
    monkeypatch.chdir(tmp_path)
    clip, folder = make_earlier_run(tmp_path, monkeypatch, aperture=APERTURE, hdr=HLG)
    (tmp_path / "runs").mkdir()
    folder = folder.rename(tmp_path / "runs/clip")
    keys = Store(folder).keys
    if not is_complete:
        next((folder / "store").glob("flow.*")).unlink()
    run = open_run(clip, locate_run(clip, None)[1], FLOW)
    assert run.store.keys == keys and run.video.size == run.store.video_size


def test_ordinary_video_keeps_its_fingerprint(tmp_path):
    video = source.open_video(write_movie(tmp_path / "clip.mov", np.uint8(FRAMES), aspect=2))
    assert video.fingerprint == source._compute_fingerprint(video.media, video.frames)[0]


def write_misread_input(folder, kind):
    """Write an input that omni 0.2 read in another way, and return it with its length then."""
    frames = np.uint8(pan(6))
    if kind == "colors":
        space = "m=ycgco:p=bt2020:t=bt2020-10"
        return convert_colors(folder / "a.mkv", frames[..., None].repeat(3, -1), space), 6
    if kind == "folder":
        (folder / "parts").mkdir()
        for number, block in enumerate(np.split(frames, 3)):
            tifffile.imwrite(folder / f"parts/{number}.tif", block)
        return folder / "parts", 3
    if kind == "dates":
        (folder / "days").mkdir()
        for name, frame in zip(("30.01", "31.01", "01.02"), frames, strict=False):
            tifffile.imwrite(folder / f"days/{name}.2024.tif", frame)
        return folder / "days", 3
    if kind == "planes":
        (folder / "parts").mkdir()
        for number, block in enumerate(np.split(frames, 2)):
            options = {"photometric": "rgb", "planarconfig": "separate"}
            tifffile.imwrite(folder / f"parts/{number}.tif", block, **options)
        return folder / "parts", 2
    for block in frames[:2], frames[2:] if kind == "blocks" else frames[2:, 1:]:
        tifffile.imwrite(folder / "a.tif", block, append=True, photometric="minisblack")
    return folder / "a.tif", 2


@pytest.mark.parametrize("kind", ["blocks", "sizes", "folder", "planes", "dates", "colors"])
def test_a_misread_input_is_read_again_as_its_run_shows_it(tmp_path, monkeypatch, caplog, kind):
    path, count = write_misread_input(tmp_path, kind)
    folder = tmp_path / "run"
    opened = media.open_media(path, 0) if kind == "colors" else None
    with monkeypatch.context() as patch:
        patch.setattr(source, "open_media", lambda *_: media.open_media_as_before(path, opened))
        assert run_cli("preprocess", path, "-o", folder, *FAST_OPTIONS) == 0
    video = omni.load(folder).video
    assert len(video) == count and video.tone_map is None
    assert video.fingerprint == source._compute_fingerprint(video.media, range(count))[0]
    caplog.clear()
    assert run_cli("preprocess", folder) == (0 if kind in ("blocks", "colors") else 2)
    assert ("out of date" in caplog.text) == (kind in ("blocks", "colors"))
    assert Store(folder).num_frames == (6 if kind == "blocks" else count)


def test_an_upgrade_corrects_the_times_of_a_misread_rate(tmp_path, monkeypatch):
    path, metadata = tmp_path / "a.tif", {"axes": "TYX", "finterval": 0.25, "tunit": "us"}
    tifffile.imwrite(path, np.uint8(pan(2)), imagej=True, metadata=metadata)
    options = "--no-previews", "--points", "0,20,20", *FAST_OPTIONS
    with monkeypatch.context() as patch:
        patch.setattr(omni, "__version__", "0.2.0")
        patch.setattr("omni.io.images.tiff_times.parse_time_unit", lambda _: 1)
        assert run_cli("track", path, "-o", tmp_path / "run", *options) == 0
    assert omni.Tracks.load(tmp_path / "run/chains.npz").fps == 4
    assert run_cli("track", tmp_path / "run") == 0
    assert omni.Tracks.load(tmp_path / "run/chains.npz").fps == pytest.approx(4e6)

"""Layer export and shadows. A red square casts a shadow; a blue one, lower down, casts none."""

import json
import shutil

import numpy as np
import OpenImageIO as oiio
import pytest
from commands import run_cli
from footage import SIZE, ffmpeg, linear, pan, write_plate
from PIL import Image
from riders import make_flow

import omni
from omni.apps.layers import layers
from omni.apps.layers.object_surfaces import (
    find_object_surfaces,
    render_canonical_image,
    sort_by_depth,
)
from omni.apps.masks import propagate
from omni.apps.remove import add_shadows
from omni.apps.shared.masks.shadows import ShadowDetector
from omni.apps.shared.views.aligner import Aligner
from omni.field.motion import MotionField
from omni.pipeline.optimize import preprocess_video

COUNT = 10
SETTINGS = """
    data.resolution=0 threads=1 flow.workers=1 flow.max_gap=4 flow.provider=search
    descriptors.provider=none
    optim.warm_start_steps=20 optim.steps=4 sampling.num_tracks=600 model.window=7
    output.grid=32 output.render_frames=1 output.render_side=16
""".split()
LABELS, SHADOWS = np.zeros((COUNT, *SIZE), np.uint8), np.zeros((COUNT, *SIZE), bool)
CLEAN = pan(COUNT)[..., None] * [1, 0.9, 0.8]
FRAMES = CLEAN.copy()
for t in range(COUNT):
    SHADOWS[t, 32:52, 14 + 5 * t : 42 + 5 * t] = True
    FRAMES[t, SHADOWS[t]] *= 0.55
    for label, y, x, tint in ((5, 8, 8 + 5 * t, (1, 0.4, 0.3)), (2, 66, 96 - 7 * t, (0.2, 0.3, 1))):
        LABELS[t, y : y + 24, x : x + 24] = label
        FRAMES[t, y : y + 24, x : x + 24] = CLEAN[0, 60:36:-1, :24] * tint
FRAMES = FRAMES.round().astype(np.uint8)


def make_run(folder, frames, labels, suffix="png", kind="uint8", settings=()):
    (folder / "clip").mkdir()
    for t, frame in enumerate(frames):
        write_plate(folder / "clip" / f"{1001 + t}.{suffix}", frame, kind)
    masks = folder / "masks.npy"
    np.save(masks, labels)
    preprocess_video(
        folder / "clip", folder / "run", config="cpu", overrides=[*SETTINGS, *settings], masks=masks
    )
    return omni.load(folder / "run")


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    run = make_run(tmp_path_factory.mktemp("layers"), FRAMES, LABELS)
    omni.fit(run)
    return omni.load(run.folder)


@pytest.fixture(scope="module")
def exported(run):
    out = run.folder.parent / "out"
    assert run_cli("layers", run.folder, "--with-shadow", "-o", out) == 0
    return out


def read_sequence(folder):
    return np.array([Image.open(path) for path in sorted(folder.glob("*.png"))])


def read_layers(out):
    return json.loads((out / "layers.json").read_text(encoding="utf-8"))["layers"]


def composite_with_ffmpeg(out, *options):
    inputs = [word for layer in read_layers(out) for word in (*options, "-i", out / layer["path"])]
    graph = "[0][1]overlay=format=auto[a];[a][2]overlay=format=auto"
    data = ffmpeg(*inputs, "-filter_complex", graph, "-f", "rawvideo", "-pix_fmt", "rgb24", "-")
    return np.frombuffer(data, np.uint8).reshape(-1, *SIZE, 3)


def assert_psnr(images, expected, decibels, peak=255):
    assert np.square(images - expected.astype(float)).mean() < peak**2 / 10 ** (decibels / 10)


def test_ffmpeg_composites_sequences_and_prores_into_the_source(run, exported, tmp_path):
    assert_psnr(composite_with_ffmpeg(exported, "-start_number", 1001), FRAMES, 44)
    layers(run, tmp_path, format="prores")
    assert_psnr(composite_with_ffmpeg(tmp_path), FRAMES, 38)
    assert all(b"ap4h" in path.read_bytes() for path in tmp_path.glob("*.mov"))


def test_the_background_has_neither_objects_nor_shadows(exported):
    colors, alpha = np.split(read_sequence(exported / "background"), [3], -1)
    assert (alpha == 255).all()
    for removed in (SHADOWS, LABELS > 0):
        assert np.median(np.abs(colors - CLEAN)[removed]) < 8


def test_a_layer_has_the_matte_that_propagate_writes(run, exported, tmp_path):
    propagate(run, tmp_path, masks=LABELS, matte=True)
    matte = oiio.ImageBuf(str(tmp_path / "2" / "1005.exr")).get_pixels()[..., 0]
    assert np.abs(read_sequence(exported / "object_2")[4, ..., 3] / 255 - matte).max() < 0.02


@pytest.mark.slow
def test_grown_and_feathered_layers_still_composite_into_the_source(run, tmp_path):
    layers(run, tmp_path, grow=2, feather=5)
    assert_psnr(composite_with_ffmpeg(tmp_path, "-start_number", 1001), FRAMES, 44)
    alpha = read_sequence(tmp_path / "object_5")[0, 20, 32:, 3]
    assert alpha[1] > 240 > alpha[4] > 15 > alpha[8]


def test_a_layer_holds_its_object_and_a_translucent_shadow(exported):
    alpha = read_sequence(exported / "object_5")[..., 3] / 255
    assert alpha[LABELS == 5].mean() > 0.95 and not alpha[LABELS == 2].any()
    assert np.median(alpha[SHADOWS]) == pytest.approx(0.45, abs=0.06)


def test_each_volume_has_a_panorama_and_a_view_of_each_object(exported):
    for layer in read_layers(exported):
        first, last = layer["canonical"]
        assert (first["first_frame"], last["last_frame"]) == (1001, 1000 + COUNT)
        image = np.array(Image.open(exported / last["path"]))
        opaque = image[image[..., 3] > 230, :3]
        expected = FRAMES[-1, LABELS[-1] == layer["label"]]
        np.testing.assert_allclose(opaque.mean(0), expected.mean(0), atol=8)
        low, high = (0.7, 1.3) if layer["label"] else (1.15, 1.4)
        assert low < len(opaque) / len(expected) < high


def test_the_order_follows_the_depths_of_the_field(run, monkeypatch):
    volume, labels = run.field.select_volume(0), dict(enumerate(LABELS))

    def find_order():
        return sort_by_depth(labels, find_object_surfaces(volume, run.store.region, labels))

    bands, find_depth = volume.list_bands(0), MotionField.find_depth
    expected = [band.label for band in reversed(bands) if band.label]
    assert find_order() == expected
    monkeypatch.setattr(MotionField, "find_depth", lambda *args: bands[-1].far - find_depth(*args))
    assert find_order() == expected[::-1]


def test_the_shadow_is_found_and_given_to_its_object(run, caplog):
    found = add_shadows(run.without_fit(), dict(enumerate(LABELS)))
    added = np.array(list(found.values())) * (LABELS == 0)
    for labels, shadow in zip(added, SHADOWS, strict=True):
        assert (labels[shadow] == 5).mean() > 0.95
    # With a margin of 2 px. A dark spot beside the shadow may join it in single frames.
    assert (added > 0).sum() < 1.5 * SHADOWS.sum()
    assert not (added == 2).any() and "shadow" not in caplog.text


def test_a_detached_shadow_is_kept_and_a_passing_dark_region_is_not(run):
    masks, (detached, passing) = LABELS == 5, np.zeros((2, *LABELS.shape), bool)
    detached[:, 46:] = SHADOWS[:, 46:]
    passing[:5, 10:20, 54:70] = True
    aligner = Aligner(make_flow(FRAMES, masks, run.scene.flow_graph))
    candidates = dict(enumerate(np.uint8(2) * (detached | passing)))
    linked = ShadowDetector(aligner, dict(enumerate(masks))).link_candidates(candidates)
    found = np.array(list(linked.values()))
    assert found[detached].all() and not found[passing].any()


@pytest.mark.slow
def test_a_brighter_shot_is_no_evidence_of_shadow(tmp_path):
    frames = np.concatenate([FRAMES[:5], 255 - FRAMES[5:, ::-1, ::-1] // 2])
    run = make_run(tmp_path, frames, LABELS, settings=["flow.max_gap=1"])
    assert run.store.shots[4] != run.store.shots[5]
    masks = dict(enumerate(LABELS[:5] == 2))
    assert all((labels == masks[t]).all() for t, labels in add_shadows(run, masks).items())


@pytest.mark.parametrize(
    ("kind", "format"), [("uint8", "exr"), ("uint16", "auto"), ("float", "auto")]
)
def test_deep_formats_in_a_region_without_a_fit(kind, format, tmp_path, caplog):
    light = linear(FRAMES[:3]).astype(np.float32)
    frames, expected = {
        "uint8": (FRAMES[:3], light),
        "uint16": (FRAMES[:3] * np.uint16(200), FRAMES[:3] * (200 / 65535)),
        "float": (4 * light, 4 * light),
    }[kind]
    suffix = "exr" if kind == "float" else "png"
    run = make_run(tmp_path, frames, LABELS[:3], suffix, kind, ["data.region=4,4,120,88"])
    manifest = layers(run.folder, tmp_path / "out", format=format, with_shadow=True)
    assert [layer["label"] for layer in manifest["layers"]] == [0, 5, 2]
    assert "no canonical images" in caplog.text and "objects 5 and 2" in caplog.text
    assert not any(layer["in_front_of"] for layer in manifest["layers"])
    result, config = 0, oiio.ImageSpec()
    config["oiio:UnassociatedAlpha"] = 1
    for layer in manifest["layers"]:
        image = oiio.ImageBuf(str(tmp_path / "out" / (layer["path"] % 1002)), 0, 0, config)
        assert str(image.nativespec().format) == ("uint16" if kind == "uint16" else "float")
        colors, alpha = np.dsplit(image.get_pixels(), [3])
        result = colors * (alpha if manifest["alpha"] == "straight" else 1) + (1 - alpha) * result
    assert_psnr(result, expected[1], 50, expected.max())


@pytest.mark.parametrize("encoding", ["libx264 -pix_fmt yuv420p", "png -pix_fmt rgba"])
@pytest.mark.slow
def test_prores_layers_of_a_video_file(run, encoding, tmp_path):
    video, masks = tmp_path / "clip.mov", tmp_path / "masks.npy"
    frames = run.folder.parent / "clip" / "%d.png"
    ffmpeg("-start_number", 1001, "-i", frames, "-frames:v", 3, "-c:v", *encoding.split(), video)
    np.save(masks, LABELS[:3])
    preprocess_video(video, tmp_path / "run", config="cpu", overrides=SETTINGS)
    layers(tmp_path / "run", tmp_path / "out", masks=masks, format="prores")
    decoded = ffmpeg("-i", video, "-f", "rawvideo", "-pix_fmt", "rgb24", "-")
    assert_psnr(composite_with_ffmpeg(tmp_path / "out").ravel(), np.frombuffer(decoded, "u1"), 38)


@pytest.mark.parametrize(
    ("masks", "label", "message"),
    [(0 * LABELS, None, "empty"), (LABELS | 1, None, "nearly every"), (LABELS, 3, "2, 5")],
)
def test_bad_selections_fail_before_any_work(run, masks, label, message, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    np.save("masks.npy", masks)
    with pytest.raises(omni.OmniError, match=message):
        layers(run.folder.parent / "clip", "out", masks="masks.npy", label=label)
    assert [path.name for path in tmp_path.iterdir()] == ["masks.npy"]


@pytest.mark.parametrize("name", ["background", "object_5", "canonical"])
def test_an_input_among_the_layers_is_protected(run, name, tmp_path):
    video = shutil.copytree(run.folder.parent / "clip", tmp_path / name)
    with pytest.raises(omni.OmniError, match="the input"):
        layers(video, tmp_path)


@pytest.mark.parametrize(
    "name",
    [
        "background.mov",
        "background/background.0007.png",
        "object_5/object_5.1001.exr",
        "object_3/object_3.1001.png",
        "canonical/object_5.0000-0031.png",
    ],
)
def test_layers_of_another_export_are_refused_and_kept(run, name, tmp_path):
    files = {tmp_path / name, tmp_path / "layers.json"}
    for path in files:
        path.parent.mkdir(exist_ok=True)
        path.touch()
    with pytest.raises(omni.OmniError, match="another export"):
        layers(run.folder, tmp_path)
    assert {path for path in tmp_path.rglob("*") if path.is_file()} == files


@pytest.mark.slow
def test_an_interrupted_export_is_repeated_beside_other_files(run, exported, tmp_path, capsys):
    out = shutil.copytree(exported, tmp_path / "out")
    (out / "layers.json").rename(out / "object_5_graded.mov")
    (out / "object_5").rename(out / "object_5_backup")
    assert run_cli("layers", run.folder, "-o", out) == 0
    assert read_layers(out) == read_layers(exported) and (out / "object_5_graded.mov").exists()
    assert "of the masked area is not visible" in capsys.readouterr().out


@pytest.mark.parametrize(("rows", "area"), [(24, 24 * 24), (12, 24 * 16)])
def test_only_views_with_the_same_outline_complete_an_object(run, rows, area):
    field, labels = run.field, dict(enumerate(LABELS.copy()))
    surface = next(s for s in find_object_surfaces(field, run.store.region, labels) if s.label == 5)
    key, *others = surface.frames
    labels[key][:, 24 + 5 * key :] = 2
    for t in others:
        labels[t][8 + rows :] = 0
    image = render_canonical_image(
        field, surface, labels, lambda t: np.dstack([FRAMES[t], labels[t] == 5]).astype(np.float32)
    )
    assert image[..., 3].sum() == pytest.approx(area, rel=0.12)

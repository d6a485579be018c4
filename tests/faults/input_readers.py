"""Fuzz targets for the files that users supply.

Each target creates valid seed files. Its `read` method may raise only `OmniError`.
"""

import io
import json
import os

import numpy as np
from damage import mutate_file


class Reader:
    suffix = ""

    def __init__(self, folder):
        self.folder, self.path = folder, folder / f"input{self.suffix}"
        self.seeds = self.make()

    def __call__(self, plan):
        self.path.write_bytes(mutate_file(self.seeds, plan, self.repair))
        self.read()

    def repair(self, data):
        return data


def encode_npz(**arrays):
    buffer = io.BytesIO()
    np.savez(buffer, **arrays)
    return buffer.getvalue()


def make_track_arrays():
    rng = np.random.default_rng(0)
    return {
        "tracks": rng.uniform(0, 20, (3, 4, 2)).astype(np.float32),
        "visible": rng.random((3, 4)) > 0.5,
        "visibility": rng.random((3, 4)).astype(np.float32),
        "sigma": rng.random((3, 4)).astype(np.float32),
        "query_points": np.array([[0, 1, 2], [1, 3, 4], [3, 5, 6]], np.float32),
        "size": np.array([24, 32]),
        "fps": np.float64(24),
        "format_version": np.int64(1),
    }


class TracksReader(Reader):
    suffix = ".npz"

    def make(self):
        return [encode_npz(**make_track_arrays())]

    def read(self):
        from omni.io.tracks.api import Tracks

        Tracks.load(self.path)


class QueriesReader(TracksReader):
    def read(self):
        from omni.io.tracks.queries import read_queries

        read_queries(self.path)


class TruthReader(TracksReader):
    def make(self):
        tracks = make_track_arrays()
        area = {"annotated": tracks["visible"], "mask_area": np.ones(4), "meta": np.array("text")}
        video = {"video": np.zeros((4, 24, 32, 3), np.uint8)}
        plain = {name: tracks[name] for name in ("tracks", "visible")}
        return [encode_npz(**tracks, **area), encode_npz(**plain, **video)]

    def read(self):
        from omni.evaluation.truth import load_truth

        load_truth(self.path)


class PredictionReader(TracksReader):
    def make(self):
        tracks = make_track_arrays()
        cotracker = encode_npz(
            pred_tracks=tracks["tracks"].transpose(1, 0, 2)[None],
            pred_visibility=tracks["visible"].T[None],
            queries=tracks["query_points"][None],
            size=tracks["size"],
        )
        return [cotracker, encode_npz(**tracks)]

    def read(self):
        from omni.io.tracks.api import Tracks

        Tracks.load(self.path)


class PickleReader(Reader):
    suffix = ".pkl"

    def make(self):
        import pickle

        tracks = make_track_arrays()
        clip = {
            "points": tracks["tracks"] / 32,
            "occluded": ~tracks["visible"],
            "video": np.zeros((4, 24, 32, 3), np.uint8),
        }
        return [pickle.dumps(clips, p) for p in (2, 4, 5) for clips in ([clip], {"0": clip})]

    def read(self):
        from omni.evaluation.truth import load_truth

        load_truth(f"{self.path}:0")


class ConfigReader(Reader):
    suffix = ".yaml"

    def make(self):
        from omni.config import Config, to_yaml
        from omni.config.merging import to_dict

        aliases = "\n".join(
            ["a0: &a0 [x, x]", *(f"a{i}: &a{i} [*a{i - 1}, *a{i - 1}]" for i in range(1, 60))]
        )
        tree = json.dumps(to_dict(Config()))
        short = "optim: {steps: 3, betas: [0.9, 0.99]}\nflow: {provider: dis}\n"
        return [
            tree.encode(),
            tree.encode(),
            to_yaml(Config()).encode(),
            short.encode(),
            f"{aliases}\nseed: *a59\n".encode(),
        ]

    def read(self):
        from omni.config import load_config

        load_config(str(self.path), ["optim.steps=5"])


class ImageReader(Reader):
    suffix = ".png"

    def make(self):
        from PIL import Image

        rng, seeds = np.random.default_rng(0), []
        image = Image.fromarray(rng.integers(0, 255, (9, 11, 3), np.uint8))
        exif = Image.Exif()
        exif[0x0112] = 6
        for format, mode in (
            ("PNG", "RGB"),
            ("PNG", "P"),
            ("PNG", "LA"),
            ("JPEG", "RGB"),
            ("PNG", "I;16"),
            ("GIF", "P"),
            ("TIFF", "RGB"),
            ("EPS", "RGB"),
        ):
            buffer = io.BytesIO()
            converted = image.convert("I").convert(mode) if mode == "I;16" else image.convert(mode)
            converted.save(buffer, format, **({"exif": exif} if format == "JPEG" else {}))
            seeds.append(buffer.getvalue())
        return seeds

    def read(self):
        from omni.io.images.reading import read_image, read_image_size

        size = read_image_size(self.path)
        assert read_image(self.path).shape == (*size, 3)


class MaskReader(ImageReader):
    def read(self):
        from omni.io.images.reading import read_mask

        mask, _ = read_mask(self.path)
        assert mask.shape[2:] in ((), (3,)) and mask.dtype in (np.uint8, np.uint16)


class HighDepthImageReader(Reader):
    """Image formats that are decoded by OpenImageIO."""

    def make(self):
        import OpenImageIO as oiio

        pixels, seeds = np.random.default_rng(0).random((9, 11, 4), np.float32), []
        for suffix in (".exr", ".dpx", ".tif", ".hdr", ".tga", ".jp2", ".ppm", ".png"):
            path = self.folder / f"seed{suffix}"
            kind = "half" if suffix == ".exr" else "uint8" if suffix == ".tga" else "uint16"
            spec = oiio.ImageSpec(11, 9, 4 if suffix in (".exr", ".tif") else 3, kind)
            output = oiio.ImageOutput.create(str(path))
            if output is not None and output.open(str(path), spec):
                assert output.write_image(pixels[..., : spec.nchannels])
                output.close()
                seeds.append((suffix, path.read_bytes()))
        assert len(seeds) > 5
        return seeds

    def __call__(self, plan):
        suffix, seed = self.seeds[plan[0] % len(self.seeds)]
        self.path = self.folder / f"input{suffix}"
        self.path.write_bytes(mutate_file([seed], plan))
        self.read()

    def read(self):
        from omni.io.images.reading import read_image, read_image_size

        size = read_image_size(self.path)
        assert read_image(self.path).shape == (*size, 3)


class StackReader(HighDepthImageReader):
    """TIFF stacks and NumPy arrays."""

    def make(self):
        import tifffile

        frames, seeds = np.random.default_rng(0).integers(0, 255, (4, 9, 11), np.uint16), []
        for name, options in (("plain", {}), ("imagej", {"imagej": True}), ("ome", {"ome": True})):
            path = self.folder / f"{name}.tif"
            tifffile.imwrite(path, frames, **options)
            seeds.append((".tif", path.read_bytes()))
        np.save(self.folder / "frames.npy", frames)
        seeds.append((".npy", (self.folder / "frames.npy").read_bytes()))
        return [
            *seeds,
            (".npz", encode_npz(video=frames)),
            (".npz", encode_npz(video=frames, other=frames)),
        ]

    def read(self):
        from omni.io.video.source import open_video

        for image in open_video(self.path):
            assert image.dtype == np.uint8


class TableReader(Reader):
    suffix = ".csv"

    def make(self):
        return [b"name,t,y,x\nnose,0,3.5,4.5\ntail,2,1,2\n", b"# points\nt,y,x\n0,1,2\n"]

    def read(self):
        from omni.io.tracks.queries import read_queries

        points, names = read_queries(self.path)
        assert np.isfinite(points).all()
        assert names is None or len(names) == len(points)


class VideoReader(Reader):
    suffix = ".mp4"

    def make(self):
        import av

        from omni.io.video.writing import write_video

        av.logging.set_level(None)
        frames = np.random.default_rng(0).integers(0, 255, (4, 16, 16, 3), np.uint8)
        write_video(self.path, iter(frames), 10.0)
        return [
            self.path.read_bytes(),
            b"#EXTM3U\n#EXTINF:1,\nfile:///etc/passwd\n",
            b"ffconcat version 1.0\nfile /etc/passwd\n",
        ]

    def read(self):
        from omni.io.video.source import open_video

        for image in open_video(self.path):
            assert image.dtype == np.uint8


class NameReader(Reader):
    """File names of videos and frames, which must not allow path traversal."""

    def make(self):
        return [b"clip.mp4", b"..mp4", b"....mp4", b"frame_0001.png", b"a/../../b.mp4", b"~/x.mp4"]

    def __call__(self, plan):
        from omni.io.images.reading import list_images
        from omni.pipeline.videos import default_folder

        name = os.fsdecode(mutate_file(self.seeds, plan)[:200].replace(b"\x00", b""))
        runs_folder = self.folder / "runs"
        run_folder = self.folder / default_folder(name, None)
        assert run_folder.resolve().parent == runs_folder.resolve(), name
        frame = os.path.basename(name).encode("utf-8", "surrogateescape").decode("utf-8", "replace")
        frames = self.folder / "frames"
        frames.mkdir(exist_ok=True)
        if frame not in ("", ".", ".."):
            path = frames / f"{frame[:60]}.png"
            path.write_bytes(b"x")
            try:
                assert list_images(frames) == [path]
            finally:
                path.unlink()

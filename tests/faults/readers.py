"""Fuzz targets for the files of a run folder, and the registry of all targets."""

import json
import zlib

import numpy as np
from damage import mutate_file, mutate_tree
from input_readers import (
    ConfigReader,
    HighDepthImageReader,
    ImageReader,
    MaskReader,
    NameReader,
    PickleReader,
    PredictionReader,
    QueriesReader,
    Reader,
    StackReader,
    TableReader,
    TracksReader,
    TruthReader,
    VideoReader,
)


def make_small_fields():
    """Return the settings and an untrained field with grids, and the same with networks."""
    import torch

    from omni.config import Config, ModelConfig
    from omni.field.model.field import Field

    sizes = dict(couplings=3, hidden=4, code_dim=4, hash_levels=1, hash_log2_size=5, hash_hidden=4)
    shapes = {"bijection.bands.limits": range(2), "volume.voxels": range(8)}
    for model in (
        ModelConfig(grid_nodes=2),
        ModelConfig(conditioner="mlp", volume="hash", **sizes),
    ):
        field = Field.like(shapes, 4, (8, 12), model)
        field.bijection.bands.limits[:, 1] = 1
        field.bijection.planes.motion[..., [0, 4]] = field.bijection.planes.boxes[:, 2:] = 1
        if model.volume == "voxels":
            field.volume.layout[:] = torch.tensor([[0, 2, 2], [4, 2, 2]])
        field.validate()
        yield Config(model=model), field


class CheckpointReader(Reader):
    suffix = ".safetensors"

    def make(self):
        import torch

        torch.set_num_threads(1)
        return [self.save(*pair) for pair in make_small_fields()]

    def save(self, config, field):
        import torch

        from omni.config.merging import to_dict
        from omni.field.checkpoint import save_checkpoint

        state = {
            "key": "k",
            "config": to_dict(config),
            "num_frames": 4,
            "step": 3,
            "history": [{"step": 1, "mean": 0.5, "median": 0.4, "within_1px": 0.9}],
            "frames_key": "k",
            "windows": [[0, 4]],
            "window": 0,
            "rate": 1.0,
            "rollbacks": 0,
            "halvings": 0,
            "finished": True,
            "field": field.state_dict(),
            "sampler": {"flow": torch.ones(2), "generator": torch.ones(8, dtype=torch.uint8)},
        }
        save_checkpoint(self.path, state)
        return self.path.read_bytes()

    def __call__(self, plan):
        from omni.field.checkpoint import load_checkpoint, save_checkpoint

        seed_index, kind, location, value, _ = plan
        if kind not in ("values", "keys"):
            return super().__call__(plan)
        self.path.write_bytes(self.seeds[seed_index % len(self.seeds)])
        tree = mutate_tree(load_checkpoint(self.path), kind, location, value)
        if isinstance(tree, dict):
            save_checkpoint(self.path, tree)
            self.read()

    def read(self):
        import torch

        from omni.field.checkpoint import load_field

        field = load_field(self.path, 4, (8, 12), torch.device("cpu"))
        field.cast(torch.tensor([[-5.0, 3.0], [99.0, 99.0]]), torch.tensor(3))


class ResumeReader(Reader):
    """Resumption of training from a checkpoint with mutated bytes or entries."""

    suffix = ".safetensors"

    def make(self):
        import torch

        from omni.config import Config, ModelConfig, OptimConfig, SamplingConfig
        from omni.field.checkpoint import load_checkpoint
        from omni.pipeline.motion.correspondences import compute_long_tracks
        from omni.pipeline.motion.fitting import Fit
        from omni.storage.store import Store

        torch.set_num_threads(1)
        config = Config(
            model=ModelConfig(grid_nodes=4),
            sampling=SamplingConfig(held_out=0.5, track_rays=4, flow_rays=4, color_rays=4),
            optim=OptimConfig(warm_start_steps=0, steps=2, evaluate_every=1),
        )
        write_run(self.folder / "run")
        store = Store.open(self.folder / "run")
        fit = Fit(config, self.path, [store.span], compute_long_tracks(store, config), "key")
        self.trainer = fit.make_trainer(store, torch.device("cpu"))
        self.initial_state = self.trainer.state()
        self.trainer._is_stopped = lambda: self.trainer.step == 1
        self.trainer.run()
        del self.trainer._is_stopped
        self.trainer.save = lambda: None  # only loading is under test
        # Drop the config, which is unused here but would attract most of the mutations.
        self.tree = load_checkpoint(self.path) | {"config": {}}
        self.tree["good"]["config"] = {}
        self.hostile_tensors = [torch.zeros(1), torch.zeros(0), torch.full((3,), float("nan"))]
        self.hostile_tensors += [torch.zeros(1 << 40, 0), torch.ones(2).long(), torch.ones(2) * 1j]
        return [self.path.read_bytes()]

    def __call__(self, plan):
        from omni.field.checkpoint import save_checkpoint

        seed_index, kind, location, value, _ = plan
        self.trainer._restore(self.initial_state)
        if kind in ("values", "keys"):
            if kind == "values" and seed_index % 2:
                value = self.hostile_tensors[seed_index // 2 % len(self.hostile_tensors)]
            tree = mutate_tree(self.tree, kind, location, value)
            try:
                save_checkpoint(self.path, tree)
            except TypeError:  # the format cannot hold this tree, such as a tensor in a list
                return
            self.trainer.run()
        else:
            super().__call__(plan)

    def read(self):
        self.trainer.run()


def write_run(run):
    """Write a preprocessed run with four frames of 8x12 pixels."""
    from omni.geometry.timeline import Timeline
    from omni.storage.manifest import serialize_timeline
    from omni.storage.store import Store

    store, pairs = Store(run), [[0, 1], [1, 0], [1, 2], [2, 1], [2, 3], [3, 2]]
    pair_shape = (6 * 8 * 12,)
    checks = {"threshold": 1.5, "sigma": {"1": [0.25, 0.6]}, "gaps": [{"gap": 1}]}
    layout = {
        "frames": ({"frames": ((4, 8, 12, 3), np.uint8)}, {"cuts": [], "shots": [0]}),
        "masks": ({"masks": ((4, 8, 12), np.uint8)}, {}),
        "flow": (
            {"flow": ((*pair_shape, 2), np.int16)},
            {"pairs": pairs, "provider": "dis", "size": [8, 12]},
        ),
        "evidence": ({"evidence": (pair_shape, np.uint8)}, checks),
    }
    for name, (arrays, meta) in layout.items():
        with store.stage(name, "k", arrays, len(pairs)) as stage:
            stage.meta.update(meta)
    store.update_manifest(
        source={"name": "clip.mp4", "fingerprint": "f"},
        video={"size": [16, 24], "num_frames": 4, **serialize_timeline(Timeline.uniform(4, 24.0))},
    )


class ManifestReader(Reader):
    def make(self):
        write_run(self.folder / "run")
        self.path = self.folder / "run" / "manifest.json"
        return [self.path.read_bytes()]

    def repair(self, data):
        """Recompute the checksum, as an attacker would."""
        try:
            tree = json.loads(data)
            rest = {name: value for name, value in tree.items() if name != "crc32"}
            tree["crc32"] = zlib.crc32(json.dumps(rest, sort_keys=True).encode())
            return json.dumps(tree).encode()
        except ValueError, AttributeError, RecursionError:
            return data

    def read(self):
        """Access the store as training and inference do, and then as preprocessing does."""
        from omni.correspondences.flow.graph import FlowGraph
        from omni.storage.store import Store

        try:
            store = Store.open(self.folder / "run")
            graph = FlowGraph(store)
            point = np.array([[3.0, 4.0]], np.float32)
            for source, target in filter(lambda pair: graph.has_pair(*pair), store.pairs.tolist()):
                graph.advect(source, target, point)
            assert store.timeline.playback_fps > 0 and min(store.video_size) > 0
            assert store.masks is None or store.masks.dtype == np.uint8
        finally:
            self.prepare()

    def prepare(self):
        from omni.config import FlowConfig
        from omni.preprocess.flow.pairs import schedule_pairs
        from omni.preprocess.flow.registry import can_reuse_flow
        from omni.storage.store import Store

        store = Store.create(self.folder / "run")
        if store.has("frames"):
            schedule_pairs(4, "log", 2, store.shots)
        if store.has("flow"):
            can_reuse_flow(FlowConfig("raft"), store.meta("flow")["provider"])


class ArrayReader(ManifestReader):
    """Store arrays whose size and checksum match the manifest."""

    def make(self):
        super().make()
        self.manifest = self.path
        self.path = self.folder / "run" / "store" / "flow.npy"
        return [self.path.read_bytes()]

    def repair(self, data):
        return data

    def read(self):
        data, tree = self.path.read_bytes(), json.loads(self.manifest.read_text())
        files = tree["stages"]["flow"]["files"]
        files["flow.npy"] = {"bytes": len(data), "crc32": zlib.crc32(data)}
        text = ManifestReader.repair(self, json.dumps(tree).encode())
        self.manifest.write_bytes(text)
        super().read()


class StageReader(Reader):
    """Files of an interrupted stage, which must either resume or restart."""

    def make(self):
        self.run = self.folder / "run"
        self.names = ("flow.partial.json", "flow.done", "flow.partial.npy")
        self.arrays = {"flow": ((6, 8, 12, 2), np.int16)}
        self.reopen()
        return [(self.run / "store" / name).read_bytes() for name in self.names]

    def reopen(self):
        from omni.storage.store import Store

        class Stop(Exception):
            pass

        try:
            with Store(self.run).stage("flow", "k", self.arrays, 6) as stage:
                for item in range(4):
                    stage.arrays["flow"][item] = item
                    stage.mark_done(item)
                raise Stop
        except Stop:
            assert stage.done.sum() == 4

    def __call__(self, plan):
        seed_index = plan[0] % 3
        for name, seed in zip(self.names, self.seeds, strict=True):
            (self.run / "store" / name).write_bytes(seed)
        data = mutate_file([self.seeds[seed_index]], plan)
        (self.run / "store" / self.names[seed_index]).write_bytes(data)
        self.reopen()


class ReportReader(Reader):
    def make(self):
        self.path = self.folder / "report.json"
        fit = {"held_out": [{"median": 0.5, "mean": 1.0, "within_1px": 0.9}], "steps": 5}
        fit.update(seconds=1.0, peak_memory_mb=100)
        return [json.dumps({"stages": {"fit": fit, "export": fit}}).encode()]

    def read(self):
        from omni.storage.report import read_report, record_stage
        from omni.viz.summaries import format_summary_table

        format_summary_table(read_report(self.folder))
        with record_stage(self.folder, "fit"):
            pass


class EditsReader(Reader):
    def make(self):
        from omni.geometry.region import Region
        from omni.geometry.timeline import Timeline
        from omni.tracking.edits.edit import Edit
        from omni.tracking.edits.frames import RunFrames
        from omni.tracking.edits.log import EditLog

        query = (0.0, 3.0, 4.0)
        edits = Edit("pin", query, 2, 0, 5.0, 6.0), Edit("hide", query, 1, 3)
        edits += Edit("split", query, 1, 0, 5.0, 6.0), Edit("reject", query)
        change = {"edits": [vars(edit) for edit in edits], "made": "", "undone": False}
        self.path = self.folder / "edits.json"
        self.path.write_text(json.dumps({"version": 2, "changes": [change]}, indent=1))
        indexed = self.path.read_bytes()
        region = Region((8, 8), (0, 0), (8, 8), (8, 8))
        self.log = EditLog(self.folder, RunFrames(Timeline.uniform(4), region, "frames", "video"))
        self.log.complete()
        return [indexed, self.path.read_bytes()]

    def read(self):
        print(*self.log.history)


class PointsReader(Reader):
    def make(self):
        from omni.apps.keypoints.transfer import KeypointSet

        self.path = self.folder / "points.json"
        descriptors = np.eye(4, 8, dtype=np.float32)
        KeypointSet(tuple("abcd"), np.arange(8.0).reshape(4, 2) ** 2, descriptors).save(self.path)
        return [self.path.read_bytes()]

    def read(self):
        from omni.apps.keypoints.transfer import KeypointSet

        KeypointSet.load(self.path).find(np.ones((8, 6, 6), np.float32), (0, 0, 60, 60))


READERS = {
    "tracks": TracksReader,
    "queries": QueriesReader,
    "truth": TruthReader,
    "prediction": PredictionReader,
    "pickle": PickleReader,
    "checkpoint": CheckpointReader,
    "resume": ResumeReader,
    "config": ConfigReader,
    "manifest": ManifestReader,
    "arrays": ArrayReader,
    "stage": StageReader,
    "report": ReportReader,
    "edits": EditsReader,
    "points": PointsReader,
    "image": ImageReader,
    "mask": MaskReader,
    "plate": HighDepthImageReader,
    "stack": StackReader,
    "table": TableReader,
    "video": VideoReader,
    "names": NameReader,
}

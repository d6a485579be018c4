"""Keep RAFT's predictions on disk, because RAFT-large takes seconds per pair on a CPU."""

import hashlib
import io
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import numpy as np
import torch
from torch import Tensor

from omni.preprocess.flow.raft_inference import RaftInference
from omni.runtime.files import make_folder, write_atomic

__all__ = ["cache_predictions"]


@contextmanager
def cache_predictions(folder: Path) -> Iterator[None]:
    """Within the block, reuse any prediction in `folder` of the same network for the same input."""
    predict = RaftInference.predict

    def predict_cached(
        network: RaftInference, sources: Tensor, targets: Tensor, flow_init: Tensor, keys: Sequence
    ) -> Tensor:
        key = hashlib.sha256(network.name.encode())
        for batch in (sources, targets, flow_init):
            key.update(batch.cpu().numpy().tobytes())
        path = folder / f"{key.hexdigest()[:24]}.npy"
        if not path.is_file():
            flow = predict(network, sources, targets, flow_init, keys)
            np.save(file := io.BytesIO(), flow.cpu().numpy())
            write_atomic(path, file.getvalue())
        return torch.from_numpy(np.load(path)).to(network.device)

    make_folder(folder)
    with patch.object(RaftInference, "predict", predict_cached):
        yield

"""Keep RAFT's predictions on disk, because RAFT-large takes seconds per pair on a CPU."""

import hashlib
import io
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import numpy as np

from omni.preprocess.flow.provider import ImagePair
from omni.preprocess.flow.raft_inference import RaftInference
from omni.runtime.files import make_folder, write_atomic

__all__ = ["cache_predictions"]


@contextmanager
def cache_predictions(folder: Path) -> Iterator[None]:
    """Within the block, reuse any prediction in `folder` of the same network for the same input."""
    predict = RaftInference.predict

    def load_or_predict(network: RaftInference, pair: ImagePair) -> np.ndarray:
        key = hashlib.sha256(network.name.encode())
        for array in pair:
            key.update(b"" if array is None else array.tobytes())
        path = folder / f"{key.hexdigest()[:24]}.npy"
        if not path.is_file():
            np.save(file := io.BytesIO(), predict(network, [pair])[0])
            write_atomic(path, file.getvalue())
        return np.load(path)

    def predict_cached(network: RaftInference, pairs: Sequence[ImagePair]) -> list[np.ndarray]:
        return [load_or_predict(network, pair) for pair in pairs]

    make_folder(folder)
    with patch.object(RaftInference, "predict", predict_cached):
        yield

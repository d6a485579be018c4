import cv2
import numpy as np
import pytest
import torch
from random_weights import make_dinov2
from safetensors.torch import save_file

from omni.errors import OmniError
from omni.preprocess.pretrained import precision
from omni.preprocess.pretrained.dinov2 import DinoV2
from omni.preprocess.pretrained.weights import find_weights, read_weights

REFERENCE = {
    0: [0.0111, -0.0268, -0.0096, 0.0240],
    100: [-0.0341, 0.0391, -0.0224, -0.0591],
    255: [0.0625, 0.0217, 0.0253, -0.0393],
}
"""First four channels of some patches after ten layers of the published small model."""


def load_extractor(state, folder):
    """Load an extractor from a weights file that has no `config.json`."""
    save_file(state, folder / "bare.safetensors")
    return DinoV2(find_weights("dinov2", str(folder / "bare.safetensors")), "cpu")


@torch.no_grad()
def test_descriptors_are_the_normalized_tokens_of_layer_10_of_12(tmp_path, capfd, float32):
    torch.manual_seed(0)
    model = make_dinov2(num_layers=12, channels=128)
    model.save_pretrained(tmp_path / "model")  # uses the published parameter names
    capfd.readouterr()
    extractor = load_extractor(read_weights(tmp_path / "model" / "model.safetensors"), tmp_path)
    assert "Loading" not in capfd.readouterr().err
    image = np.random.default_rng(0).integers(0, 256, (3 * 14, 7 * 14, 3), np.uint8)
    normalized = (image / 255 - (0.485, 0.456, 0.406)) / (0.229, 0.224, 0.225)
    batch = torch.from_numpy(normalized).float().permute(2, 0, 1)[None]
    tokens = model(batch, output_hidden_states=True).hidden_states[10][0, 1:]
    expected = (tokens / tokens.norm(dim=1, keepdim=True)).T.reshape(128, 3, 7)
    np.testing.assert_allclose(extractor.extract(image, (3, 7)), expected.numpy(), atol=3e-4)


def test_bfloat16_keeps_the_published_descriptors(
    published_weights, tmp_path, monkeypatch, float32
):
    image = cv2.resize(np.random.default_rng(0).integers(0, 256, (9, 9, 3), np.uint8), (84, 56))
    descriptors = []
    for has_bfloat16 in (False, True):
        monkeypatch.setattr(precision, "has_bfloat16", lambda value=has_bfloat16: value)
        extractor = load_extractor(published_weights("dinov2"), tmp_path)
        descriptors.append(extractor.extract(image, (4, 6)).astype(np.float32))
    assert not np.array_equal(*descriptors)
    assert np.prod(descriptors, 0).sum(0).min() > 0.995


@pytest.mark.parametrize("fault", ["missing", "wrong shape"])
def test_invalid_parameters_are_rejected(tmp_path, fault):
    state, name = make_dinov2().state_dict(), "encoder.layer.0.mlp.fc1.bias"
    del state[name]
    if fault == "wrong shape":
        state[name] = torch.zeros(3)
    with pytest.raises(OmniError, match=f"DINOv2 weights.*{name}"):
        load_extractor(state, tmp_path)


@pytest.mark.slow
def test_published_weights_give_the_reference_descriptors(published_weights, tmp_path, float32):
    extractor = load_extractor(published_weights("dinov2"), tmp_path)
    y, x = np.mgrid[:224, :224]
    image = (np.dstack([3 * x + y, x + 2 * y, x * y // 64]) % 256).astype(np.uint8)
    descriptors = extractor.extract(image).reshape(-1, 256).T
    np.testing.assert_allclose(descriptors[list(REFERENCE), :4], [*REFERENCE.values()], atol=1e-3)

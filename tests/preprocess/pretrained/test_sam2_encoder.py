import torch

from omni.preprocess.pretrained.sam2 import _load_network
from omni.preprocess.pretrained.sam2_encoder import ImageEncoder
from omni.preprocess.pretrained.weights import find_weights

SIDE_PX = 256  # every stage has several windows, and those of the last two are padded


def test_features_equal_those_of_transformers(sam2):
    network = _load_network(find_weights("sam2").path, SIDE_PX)
    pixels = torch.randn(1, 3, SIDE_PX, SIDE_PX, generator=torch.Generator().manual_seed(0))
    with torch.inference_mode():
        encoder = ImageEncoder(network)
        levels, expected = encoder(pixels), network.get_image_features(pixels, return_dict=True)
    torch.testing.assert_close(levels, expected.fpn_hidden_states, atol=1e-4, rtol=0)
    torch.testing.assert_close(encoder.positions, expected.fpn_position_encoding[-1])

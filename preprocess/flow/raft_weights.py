"""Identify the variant of RAFT in a checkpoint, and convert its original parameter names."""

import re
from pathlib import Path

from torch import Tensor

from omni.errors import OmniError
from omni.preprocess.pretrained.weights import read_weights, wrap_load_errors

__all__ = ["convert_raft_names", "detect_network"]

_RAFT_RENAMES = (
    (r"^([fc]net)\.conv1\.", r"\1.convnormrelu.0."),
    (r"^([fc]net)\.norm1\.", r"\1.convnormrelu.1."),
    (r"^([fc]net)\.conv2\.", r"\1.conv."),
    (r"^([fc]net\.layer\d\.\d)\.conv(\d)\.", r"\1.convnormrelu\2.0."),
    # The shortcut's batch norm is stored twice, as `norm3` and as `downsample.1`.
    (r"^([fc]net\.layer\d\.\d)\.norm3\.", r"\1.downsample.1."),
    (r"^([fc]net\.layer\d\.\d)\.norm(\d)\.", r"\1.convnormrelu\2.1."),
    (r"^fnet\.", "feature_encoder."),
    (r"^cnet\.", "context_encoder."),
    (r"\.encoder\.convc(\d)\.", r".motion_encoder.convcorr\1.0."),
    (r"\.encoder\.convf(\d)\.", r".motion_encoder.convflow\1.0."),
    (r"\.encoder\.conv\.", ".motion_encoder.conv.0."),
    (r"\.gru\.conv([zrq])\.", r".recurrent_block.convgru1.conv\1."),
    (r"\.gru\.conv([zrq])(\d)\.", r".recurrent_block.convgru\2.conv\1."),
    (r"^update_block\.mask\.0\.", "mask_predictor.convrelu.0."),
    (r"^update_block\.mask\.2\.", "mask_predictor.conv."),
)
"""Substitutions, applied in order, from the RAFT authors' parameter names to torchvision's."""

_SIGNATURES = {
    "raft-large": "update_block.recurrent_block.convgru2.convz.weight",
    "raft-small": "feature_encoder.layer1.0.convnormrelu3.0.weight",
}
"""For each variant, a parameter that the other does not have."""


def convert_raft_names(state: dict[str, Tensor]) -> dict[str, Tensor]:
    """Rename the parameters of a RAFT authors' checkpoint to torchvision's; keep other names.

    Both implementations use the same channel order, so the tensors do not change.
    """
    converted = {}
    for original, value in state.items():
        name = original.removeprefix("module.")
        for pattern, replacement in _RAFT_RENAMES:
            name = re.sub(pattern, replacement, name)
        converted[name] = value
    return converted


def detect_network(path: Path) -> str:
    """Identify the network in a .pth or .safetensors file: `raft-large` or `raft-small`.

    Raises:
        OmniError: The file is missing, corrupt, or holds another network.
    """
    if not path.is_file():
        raise OmniError(f"{path} is not a file: set flow.weights to a .pth or .safetensors file")
    with wrap_load_errors(path, "RAFT", "set flow.weights to another file, or leave it empty"):
        state = convert_raft_names(read_weights(path))
        for network, parameter in _SIGNATURES.items():
            if parameter in state:
                return network
        raise ValueError("unknown parameter names")

"""Pretrained weights: download on first use, caching and safe loading.

May import `omni.errors` and `omni.system`.
"""

from omni.preprocess.weights.published import (
    PUBLISHED,
    Weights,
    cached_weights,
    expecting,
    find_weights,
    optional_weights,
    published_name,
    read_weights,
    weights_digest,
)

__all__ = [
    "PUBLISHED",
    "Weights",
    "cached_weights",
    "expecting",
    "find_weights",
    "optional_weights",
    "published_name",
    "read_weights",
    "weights_digest",
]

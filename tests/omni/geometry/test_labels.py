"""Packed labels."""

import pickle

import numpy as np

from omni.geometry.labels import PackedLabels


def test_packed_labels_are_small_and_exact():
    labels = np.zeros((1080, 1920), np.uint8)
    labels[200:900, 300:1000] = 7
    packed = PackedLabels([(4, labels), (9, labels.T > 0)])
    assert len(pickle.dumps(packed)) < labels.nbytes / 20
    assert list(packed) == [4, 9] and 5 not in packed
    assert (packed[4] == labels).all() and (packed[9] == labels.T // 7).all()

"""The node grid and the choice of neighbors."""

import numpy as np
import pytest

from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.selection.nodes import NUM_NEIGHBORS, find_neighbors, make_node_grid


@pytest.mark.parametrize("size, count", [((256, 256), (64, 64)), ((256, 455), (64, 114))])
def test_node_grid_covers_the_frame(size, count):
    grid, spacing = make_node_grid(size)
    assert grid.shape == (*count, 2) and spacing == 4
    assert (grid > 0).all() and (grid < size[::-1]).all()
    for axis, side in ((0, size[1]), (1, size[0])):
        positions = np.unique(grid[..., axis])
        pixels = np.arange(side) + 0.5
        assert np.abs(pixels[:, None] - positions).min(1).max() <= spacing / 2


def test_node_spacing_scales_with_resolution():
    assert make_node_grid((512, 512))[0].shape == (64, 64, 2)
    assert make_node_grid((16, 256))[0].shape == (8, 128, 2), "the spacing is at least two pixels"


@pytest.fixture
def get_neighbors(small_store):
    """Return a function that finds neighbors in a gray frame whose right half is white."""
    video = np.full((1, *small_store.size, 3), 90, np.uint8)
    video[:, :, 16:] = 255

    def find(xy, graph=None):
        graph = graph or FlowGraph(small_store)
        xy = np.asarray(xy, np.float32)
        return find_neighbors(graph, video, np.zeros(len(xy), int), xy), xy

    return find


def test_neighbors_are_the_nearest_nodes_of_similar_color(get_neighbors):
    neighbors, xy = get_neighbors([[15.2, 12], [16.8, 12]])
    assert neighbors.index.shape == (2, NUM_NEIGHBORS) and neighbors.valid.all()
    grid = make_node_grid((24, 32))[0].reshape(-1, 2)
    positions = grid[neighbors.index]
    np.testing.assert_allclose(positions - xy[:, None], neighbors.offset, atol=1e-5)
    assert (positions[0, :, 0] < 16).all() and (positions[1, :, 0] > 16).all()
    assert (neighbors.contrast == 0).all()
    assert np.linalg.norm(neighbors.offset[:, 0], axis=-1).max() < 2


def test_corner_points_have_neighbors_inside_the_frame(get_neighbors):
    neighbors, _ = get_neighbors([[0.1, 0.1], [31.9, 23.9]])
    assert neighbors.valid[:, 0].all(), "every point has a neighbor"
    positions = make_node_grid((24, 32))[0].reshape(-1, 2)[neighbors.index]
    assert (positions > 0).all() and (positions < (32, 24)).all()


def test_neighbors_on_another_masked_object_are_invalid(get_neighbors, small_store, monkeypatch):
    graph = FlowGraph(small_store)
    monkeypatch.setattr(
        graph, "lookup_labels", lambda frames, xy: (xy[..., 0] > 8).astype(np.uint8)
    )
    neighbors, xy = get_neighbors([[7.5, 12], [8.5, 12]], graph)
    same = ((xy[:, None] + neighbors.offset)[..., 0] > 8) == (xy[:, :1] > 8)
    assert (same | ~neighbors.valid).all() and neighbors.valid.any(1).all()

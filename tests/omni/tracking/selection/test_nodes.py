import numpy as np
import pytest

from omni.tracking.flow_graph import FlowGraph
from omni.tracking.selection.nodes import NUM_NEIGHBORS, make_node_grid, find_neighbors


@pytest.mark.parametrize("size, count", [((256, 256), (64, 64)), ((256, 455), (64, 114))])
def test_every_pixel_has_a_node_within_half_a_pitch_and_all_lie_in_the_frame(size, count):
    grid, pitch = make_node_grid(size)
    assert grid.shape == (*count, 2) and pitch == 4
    assert (grid > 0).all() and (grid < size[::-1]).all()
    for axis, side in ((0, size[1]), (1, size[0])):
        place = np.unique(grid[..., axis])
        pixels = np.arange(side) + 0.5
        assert np.abs(pixels[:, None] - place).min(1).max() <= pitch / 2


def test_the_pitch_grows_with_the_video():
    assert make_node_grid((512, 512))[0].shape == (64, 64, 2)
    assert make_node_grid((16, 256))[0].shape == (8, 128, 2), "but not below two pixels"


@pytest.fixture
def found(small_store):
    """Neighbours of points of a grey frame whose right half is white."""
    video = np.full((1, *small_store.size, 3), 90, np.uint8)
    video[:, :, 16:] = 255

    def find(xy, links=None):
        links = links or FlowGraph(small_store)
        xy = np.asarray(xy, np.float32)
        return find_neighbors(links, video, np.zeros(len(xy), int), xy), xy

    return find


def test_the_neighbours_are_the_nearest_nodes_that_look_alike(found):
    around, xy = found([[15.2, 12], [16.8, 12]])
    assert around.index.shape == (2, NUM_NEIGHBORS) and around.valid.all()
    grid = make_node_grid((24, 32))[0].reshape(-1, 2)
    place = grid[around.index]
    np.testing.assert_allclose(place - xy[:, None], around.offset, atol=1e-5)
    assert (place[0, :, 0] < 16).all() and (place[1, :, 0] > 16).all()
    assert (around.contrast == 0).all()
    assert np.linalg.norm(around.offset[:, 0], axis=-1).max() < 2


def test_in_a_corner_what_lies_outside_is_not_valid(found):
    around, _ = found([[0.1, 0.1], [31.9, 23.9]])
    assert around.valid[:, 0].all(), "every point has a neighbour"
    places = make_node_grid((24, 32))[0].reshape(-1, 2)[around.index]
    assert (places > 0).all() and (places < (32, 24)).all()


def test_neighbours_on_another_masked_object_are_not_valid(found, small_store, monkeypatch):
    links = FlowGraph(small_store)
    monkeypatch.setattr(links, "labels", lambda frames, xy: (xy[..., 0] > 8).astype(np.uint8))
    around, xy = found([[7.5, 12], [8.5, 12]], links)
    same = ((xy[:, None] + around.offset)[..., 0] > 8) == (xy[:, :1] > 8)
    assert (same | ~around.valid).all() and around.valid.any(1).all()

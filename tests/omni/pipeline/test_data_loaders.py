"""A run that is opened in one process, and queried in the workers of a `DataLoader`."""

import multiprocessing
import shutil
import sys
import threading
from dataclasses import replace

import numpy as np
import pytest
from footage import pan
from torch.utils.data import DataLoader

import omni
from omni.pipeline.full_flow import open_full_flow
from omni.pipeline.optimize import preprocess_video
from omni.runtime.spooling import FrameSpool

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="other systems do not fork")

SETTINGS = """device=cpu threads=1 flow.workers=1 objects.provider=none descriptors.provider=none
data.resolution=0 sampling.num_tracks=200 sampling.tracker=chains""".split()
QUERIES = [(0, 40, 60), (11, 50, 70)]
NUM_FRAMES = 24  # a shorter video keeps every frame as a key frame


@pytest.fixture(scope="module")
def preprocessed(tmp_path_factory):
    video = np.uint8(pan(NUM_FRAMES, x=1, y=0))
    return preprocess_video(
        video, tmp_path_factory.mktemp("run"), config="draft", overrides=SETTINGS
    ).folder


@pytest.fixture
def run(preprocessed, tmp_path):
    return omni.load(shutil.copytree(preprocessed, tmp_path / "run"))


def map_in_workers(function, start_method="fork"):
    """Call a function with a list of one query in each of two workers."""
    loader = DataLoader(
        QUERIES,
        collate_fn=function,
        num_workers=2,
        multiprocessing_context=start_method,
        timeout=300,
    )
    return list(loader)


def assert_same_tracks(found, run):
    for tracks, query in zip(found, QUERIES, strict=True):
        np.testing.assert_equal(tracks.arrays, run.tracks([query]).arrays)


def test_workers_share_the_long_tracks_that_one_of_them_computes(run):
    barrier = multiprocessing.Barrier(2)

    def track(queries):
        barrier.wait(60)
        return run.tracks(queries)

    assert not run.long_tracks.exist()
    assert_same_tracks(map_in_workers(track), run)


def test_workers_share_the_full_flow_that_one_of_them_computes(run):
    barrier = multiprocessing.Barrier(2)

    def count_key_frames(_):
        barrier.wait(60)
        return len(open_full_flow(run).key_frames)

    assert len(run.store.key_frames) < NUM_FRAMES
    assert map_in_workers(count_key_frames) == [NUM_FRAMES, NUM_FRAMES]


def test_workers_are_forked_while_another_thread_decodes_the_video(run, monkeypatch):
    halfway = threading.Event()
    proceed = threading.Event()
    decoder = threading.Thread(target=run.original_frames.preload)
    write = FrameSpool.write

    def write_with_a_pause(spool, index, frame):
        if index == 6 and not halfway.is_set():
            halfway.set()
            proceed.wait()
        write(spool, index, frame)

    monkeypatch.setattr(FrameSpool, "write", write_with_a_pause)
    decoder.start()
    try:
        assert halfway.wait(60)
        found = map_in_workers(run.tracks)
    finally:
        proceed.set()
        decoder.join()
    assert_same_tracks(found, run)  # it shares the decoded frames with the workers
    assert_same_tracks(found, omni.load(run))


@pytest.mark.parametrize("threads", [1, 3])
@pytest.mark.parametrize("start_method", ["fork", pytest.param("spawn", marks=pytest.mark.slow)])
def test_workers_use_a_run_that_their_parent_has_queried(run, start_method, threads):
    run = omni.Run(run.folder, replace(run.config, threads=threads))
    run.tracks(run.queries(stride=4), times=[1])
    assert_same_tracks(map_in_workers(run.tracks, start_method), run)

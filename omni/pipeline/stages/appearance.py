"""The appearance stage: learn a metric from the flow, and store the descriptors that it gives.

It is the last stage of preprocessing, so that no later one needs the video or a network.
"""

from collections.abc import Generator, Iterator, Sequence
from contextlib import closing

import numpy as np
from tqdm import tqdm

from omni.correspondences.appearance.examples import Examples, choose_excerpts, track_examples
from omni.correspondences.appearance.metric import Metric
from omni.preprocess.features import Backbone, Features
from omni.preprocess.job import Job
from omni.preprocess.parallel import NETWORK_THREAD_BYTES
from omni.runtime.progress import progress_bar
from omni.runtime.threads import as_task, count_cores, count_threads, run_tasks
from omni.storage.codec import encode_descriptors
from omni.storage.key_frames import select_key_frames
from omni.storage.partial import PartialStage

__all__ = ["write_appearance"]


def write_appearance(job: Job) -> None:
    """Store the learned descriptors of each described frame, if the job has planned that.

    An interrupted stage fits the same metric again, which takes a bounded time, and then describes
    the frames that are missing.

    Raises:
        OmniError: The weights are unreadable, or the run is not writable.
    """
    if job.appearance_weights is None:
        return
    weights = job.appearance_weights
    frames = job.store.described_frames.tolist()

    def fill(stage: PartialStage, bar: tqdm) -> None:
        reader = _FeatureReader(job, Backbone(*weights, job.device))
        metric, known = _fit_metric(job, reader)
        pending = [t for t, is_done in zip(frames, stage.done, strict=True) if not is_done]
        rows = {t: row for row, t in enumerate(frames)}

        def write(t: int, features: Features) -> None:
            with as_task(1):
                descriptors = metric.describe(features).cpu().numpy()
            stage.arrays["appearance"][rows[t]] = encode_descriptors(descriptors)
            stage.mark_done(rows[t])
            stage.flush()
            bar.update()

        others = [t for t in pending if t not in known]
        for t in known.keys() & pending:
            write(t, known[t])
        known.clear()
        with closing(reader.read(others)) as extracted:
            for t, features in zip(others, extracted, strict=True):
                write(t, features)

    job.run_stage("appearance", len(frames), fill)


class _FeatureReader:
    """Extracts the features of a job's original frames, on all cores or on its GPU."""

    def __init__(self, job: Job, backbone: Backbone):
        self._job = job
        self._backbone = backbone

    def read(self, frames: Sequence[int]) -> Generator[Features, None, None]:
        """Yield the features of ascending frames."""
        job = self._job
        images = map(job.region.crop, job.enhanced_source.read(np.array(frames)) if frames else ())
        threads = count_threads(NETWORK_THREAD_BYTES) if job.device == "cpu" else 1
        return run_tasks(self._backbone.extract, images, threads, 2 * threads)


def _fit_metric(job: Job, reader: _FeatureReader) -> tuple[Metric, dict[int, Features]]:
    """Return the metric, and by frame the features that it was fitted to."""
    store = select_key_frames(job.store)
    excerpts = choose_excerpts(store.described_frames, store.shots)
    frames = job.store.key_frames[np.concatenate(excerpts)].tolist()
    known = {}
    with progress_bar("learning appearance", len(frames), unit="frames", show=job.progress) as bar:
        for t, features in zip(frames, reader.read(frames), strict=True):
            known[t] = features
            bar.update()

    def read_excerpts() -> Iterator[tuple[Examples, list[Features]]]:
        for keys in excerpts:
            yield track_examples(store, keys), [known[t] for t in job.store.key_frames[keys]]

    with as_task(count_cores()):  # rounding must not depend on the number of threads
        return Metric.fit(read_excerpts()), known

"""Keep the settings, scores and tracks in a run's TensorBoard folder in step with its fit.

Events cannot be replaced, so each of these parts has an event file of its own, named by its key.
"""

from collections.abc import Callable
from functools import partial

from omni.config import to_yaml
from omni.pipeline.outputs.keys import hash_output, read_key
from omni.pipeline.outputs.quality import read_quality
from omni.pipeline.run import Run
from omni.runtime.hashing import digest
from omni.storage.stage import DENSE, PREVIEWS, TRACKS
from omni.viz.summaries import Summaries
from omni.viz.tensorboard_log import remove_event_files

__all__ = ["update_logs"]


def update_logs(run: Run) -> None:
    """Log a run's settings, scores and videos unless they are up to date, and remove outdated ones.

    A view without the run's fit leaves the logs of that fit alone.

    Raises:
        OmniError: The folder is not writable.
    """
    folder = run.paths.tensorboard
    fitted = run.fitted
    quality = read_quality(run)
    if not fitted and run.paths.checkpoint.is_file():
        return

    def update(part: str, key: str, write: Callable[[Summaries], None]) -> None:
        if any(path.stat().st_size for path in folder.glob(f"events.*.{part}-{key}")):
            return
        remove_event_files(folder, f".{part}-*")
        try:
            with Summaries(folder, run.config, suffix=f".{part}-{key}") as summaries:
                write(summaries)
        except BaseException:
            remove_event_files(folder, f".{part}-*")
            raise

    # The release is no part of these keys, because `omni fit` could not replace what it removes.
    step = fitted.step if fitted else 0
    output = hash_output(run, TRACKS)
    state = output.stage, output.fit
    key = digest(state, to_yaml(run.config), quality.get("summary"))
    update("results", key, lambda summaries: summaries.log_results(step, run.report, quality))
    for path, stage in (run.paths.overlay, PREVIEWS), (run.paths.dense_video, DENSE):
        written = read_key(path)
        if fitted and (written.stage, written.fit) == (hash_output(run, stage).stage, output.fit):
            animate = partial(Summaries.log_video, step=step, path=path, store=run.store)
            update(path.stem, digest(written), animate)
        else:
            remove_event_files(folder, f".{path.stem}-*")

"""Keep the settings, scores and tracks in a run's TensorBoard folder in step with its fit.

Events cannot be replaced, so each of these parts has an event file of its own, named by its key.
"""

from collections.abc import Callable
from functools import partial
from pathlib import Path

from omni.config import to_yaml
from omni.pipeline.outputs.files import OutputFile
from omni.pipeline.outputs.summary import read_quality
from omni.pipeline.run import Run
from omni.runtime.hashing import digest
from omni.storage.recipe import Stage
from omni.storage.report import read_output_key
from omni.storage.stage import DENSE, DENSE_VIDEO, FITTED_QUERIES, OVERLAY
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
    key = digest(
        FITTED_QUERIES.key(run.keys, run.config), to_yaml(run.config), quality.get("summary")
    )
    update("results", key, lambda summaries: summaries.log_results(step, run.report, quality))

    def is_of_fit(path: Path, stage: Stage) -> bool:
        keys = {**run.keys, DENSE.name: read_output_key(paths.dense)}
        return bool(fitted) and OutputFile.as_recorded(path).is_stored(stage, keys, run.config)

    paths = run.paths
    videos = {
        paths.overlay: is_of_fit(paths.overlay, OVERLAY),
        paths.dense_video: is_of_fit(paths.dense, DENSE)
        and is_of_fit(paths.dense_video, DENSE_VIDEO),
    }
    for path, is_shown in videos.items():
        if is_shown:
            animate = partial(Summaries.log_video, step=step, path=path, store=run.store)
            update(path.stem, read_output_key(path), animate)
        else:
            remove_event_files(folder, f".{path.stem}-*")

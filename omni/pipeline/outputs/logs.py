"""Keep the settings, scores and tracks in a run's TensorBoard folder in step with its fit.

Events cannot be replaced, so each of these parts has an event file of its own, named by its key.
"""

from collections.abc import Callable

from omni.config import to_yaml
from omni.io.tracks.api import Tracks
from omni.pipeline.outputs.keys import hash_output
from omni.pipeline.outputs.quality import read_quality
from omni.pipeline.run import Run
from omni.runtime.hashing import digest
from omni.storage.stage import TRACKS
from omni.viz.summaries import Summaries
from omni.viz.tensorboard_log import remove_event_files

__all__ = ["update_logs"]


def update_logs(run: Run, tracks: Tracks | None = None) -> bool:
    """Log a run's settings and scores unless they are up to date, and remove outdated results.

    Args:
        run: The run. A view without its fit leaves the logs of that fit alone.
        tracks: Tracks to animate, if the run is fitted.

    Returns:
        Whether the logs are complete, which for a fitted run takes an animation of its tracks.

    Raises:
        OmniError: The folder is not writable.
    """
    folder = run.paths.tensorboard
    fitted = run.fitted
    quality = read_quality(run)
    if not fitted and run.paths.checkpoint.is_file():
        return True

    def update(part: str, key: str, write: Callable[[Summaries], None] | None) -> bool:
        if any(path.stat().st_size for path in folder.glob(f"events.*.{part}-{key}")):
            return True
        remove_event_files(folder, f".{part}-*")
        if write is not None:
            try:
                with Summaries(folder, run.config, suffix=f".{part}-{key}") as summaries:
                    write(summaries)
            except BaseException:
                remove_event_files(folder, f".{part}-*")
                raise
        return write is not None

    # The release is no part of these keys, because `omni fit` could not replace what it removes.
    step = fitted.step if fitted else 0
    output = hash_output(run, TRACKS)
    state = output.stage, output.fit
    key = digest(state, to_yaml(run.config), quality.get("summary"))
    update("results", key, lambda summaries: summaries.log_results(step, run.report, quality))
    if tracks is not None:
        remove_event_files(folder, ".tracks-*")
    animate = None if tracks is None else lambda s: s.log_tracks(step, run.store, tracks)
    return not fitted or update("tracks", digest(state), animate)

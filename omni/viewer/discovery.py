"""Find the runs that the viewer serves: those in a folder, or those that TensorBoard lists."""

from pathlib import Path
from typing import TYPE_CHECKING

from omni.storage.layout import RunPaths

if TYPE_CHECKING:
    from tensorboard.plugins.base_plugin import TBContext

__all__ = ["find_runs", "find_tensorboard_runs"]

_MAX_SEARCH_DEPTH = 4
"""Number of folder levels that are searched for runs."""
_MAX_RUNS = 1000
"""Limit on the runs that are listed, and on the folders that are searched per level."""


def find_runs(folder: Path, limit: int = _MAX_RUNS) -> dict[str, Path]:
    """Find run folders by breadth-first search, following symbolic links.

    Args:
        folder: A run folder, its `tensorboard` subfolder, or a folder that contains runs.
        limit: Maximum number of runs to return.

    Returns:
        Absolute run folders by display name, which is their path relative to `folder`.
    """
    root = folder.resolve()
    if run := root if _is_run(root) else _find_logging_run(root):
        return {run.name: run}
    runs = {}
    level = [root]
    searched: set[Path] = set()
    for _ in range(_MAX_SEARCH_DEPTH):
        next_level = []
        for path in level:
            target = path.resolve()
            if _is_run(target):
                runs[path.relative_to(root).as_posix()] = target
            elif target not in searched:  # links can form cycles
                searched.add(target)
                next_level += _list_subfolders(path)
            if len(runs) == limit:
                return runs
        level = next_level[:_MAX_RUNS]
    return runs


def find_tensorboard_runs(context: TBContext) -> dict[str, Path]:
    """Return the folders of the omni runs that TensorBoard lists now, by its names for them."""
    from tensorboard.context import RequestContext

    if context.multiplexer is not None:  # the Python loader, which --logdir_spec always uses
        names = sorted(context.multiplexer.Runs())
        log_folders = context.multiplexer.RunPaths()
    elif context.logdir:  # the fast data server names runs by their path in --logdir
        listed = context.data_provider.list_runs(RequestContext(), experiment_id="")
        names = sorted(run.run_name for run in listed)
        log_folders = {name: Path(context.logdir).expanduser() / name for name in names}
    else:  # a remote data provider, whose names say nothing about this machine's folders
        return {}
    return {name: run for name in names if (run := _find_logging_run(Path(log_folders[name])))}


def _find_logging_run(log_folder: Path) -> Path | None:
    """Return the run whose fit writes its event files to `log_folder`, if there is one."""
    # The log folder can be a link into a run, or a link from a run to another disk, or both.
    for path in _follow_links(log_folder):
        run = path.parent
        if path == RunPaths(run).tensorboard and _is_run(run):
            return run.resolve()
    return None


def _follow_links(path: Path) -> list[Path]:
    """Return a path, the target of each link from there, and the final target."""
    paths = [path.absolute()]
    while paths[-1].is_symlink() and paths[-1].exists():  # a cycle of links does not exist
        paths.append(paths[-1].parent / paths[-1].readlink())
    return [*paths, path.resolve()]


def _is_run(folder: Path) -> bool:
    try:
        return RunPaths(folder).is_run
    except OSError:  # such as another user's folder
        return False


def _list_subfolders(folder: Path) -> list[Path]:
    try:
        return sorted(path for path in folder.iterdir() if path.is_dir())
    except OSError:
        return []

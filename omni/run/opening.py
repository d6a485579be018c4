"""Open the run of a command that accepts a run folder or a video."""

from pathlib import Path

from omni.run.folder import Run, load, video_of
from omni.run.inputs import default_folder
from omni.run.stages import optimize
from omni.video import VideoSource

__all__ = ["footage_of", "make_run", "open_run"]


def footage_of(path: Path | str, video: Path | str | None) -> tuple[Path, VideoSource]:
    """The folder of a run, or of a video that need not have one yet, and the video itself."""
    if (Path(path) / "manifest.json").is_file():
        return Path(path), video_of(Path(path), video)
    folder = default_folder(path, None)
    return folder, video_of(folder, path)


def make_run(folder: Path, source: VideoSource) -> None:
    """Make the run of a video where there is none."""
    if not (folder / "manifest.json").is_file():
        optimize(source.path, folder)


def open_run(folder: Path, source: VideoSource) -> Run:
    """The run in a folder, made first where there is none."""
    make_run(folder, source)
    found = load(folder)
    found.video = source
    return found

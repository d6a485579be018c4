"""The sequence of the stages, and `optimize` and `track`, its public entry points."""

from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from omni.config import Config
from omni.correspondences.imported.calling import TrackerFunction
from omni.correspondences.imported.conversion import Layout, Matches, MatchesOrder
from omni.geometry.tracks import QueryOrder
from omni.io.mask_arrays import MaskSource
from omni.io.tracks.queries import Queries, apply_order
from omni.pipeline.outputs.quality import log_quality, record_quality
from omni.pipeline.run import Run
from omni.pipeline.stages.fitting import fit_field
from omni.pipeline.stages.long_tracks import compute_long_tracks
from omni.pipeline.stages.matches import import_matches
from omni.pipeline.stages.preprocessing import preprocess
from omni.pipeline.stages.request import Request, Video, open_requested_video
from omni.pipeline.stages.tracks import export_tracks, write_previews
from omni.pipeline.stages.workers import share_workers
from omni.preprocess.objects.clicks import Objects
from omni.runtime.arguments import validate_arguments
from omni.runtime.executor import Executor
from omni.storage.lock import lock_run

__all__ = ["optimize", "run_stages", "track"]


def run_stages(request: Request) -> Run:
    """Run the stages of `omni optimize` in order, or without a fit those of `omni track`.

    Each stage has a module in `omni.pipeline.stages`, and leaves its result in the run folder.
    """
    # 1. Video
    run, inputs = open_requested_video(request)
    cluster, video = request.cluster, inputs.video
    view = run if request.fit else run.without_fit()  # `track` ignores an earlier fit
    with lock_run(run.folder), ExitStack() as progress_display:
        with share_workers(run, video if request.fit and not cluster else None):
            # 2. Frames, optical flow and objects: store/
            preprocess(run, inputs, cluster, progress_display, request.outputs)
            if request.fit:
                import_matches(run, request.matches, request.tracker, request.layout, video)
                # 3. Correspondences: long_tracks/
                compute_long_tracks(run, cluster)
                # 4. Field: checkpoint.pt
                fit_field(run, cluster)
        # 5. Tracks: tracks.npz, or chains.npz without a fit
        export_tracks(view, request)
        if request.refit:
            fit_field(run, cluster, refit=True)
        # 6. Quality summary and previews: report.json, overlay.mp4, tensorboard/
        quality = record_quality(view)
        if request.previews:
            write_previews(view, request, video)
    log_quality(quality)
    return run


@validate_arguments
def optimize(
    video: Video,
    run: Run | Path | str | None = None,
    config: Config | str | None = None,
    overrides: Sequence[str] = (),
    masks: MaskSource = None,
    matches: Matches = None,
    queries: Queries = None,
    refit: bool = False,
    objects: Objects = (),
    tracker: TrackerFunction | str | None = None,
    matches_size: tuple[int, int] | None = None,
    matches_order: MatchesOrder | None = None,
    matches_frames: str = "",
    order: QueryOrder = "tyx",
    previews: bool = True,
    cluster: Executor | None = None,
) -> Run:
    """Preprocess a video, compute its long tracks, fit its field, and export the tracks.

    The first three stages resume after an interruption, and are skipped if they are up to date.
    `tracks.npz` and the preview videos are always rewritten.

    Args:
        video: Video file, folder of frames or pattern; or a NumPy array or torch tensor of shape
            (T, H, W, 3), (T, 3, H, W) or (T, H, W), which is saved in the run folder; or a `Run`,
            which is continued.
        run: Run folder or open run. Defaults to `runs/VIDEO_NAME`.
        config: Settings, preset name or YAML file. Defaults to the run's saved settings or, for a
            new run, to the preset `default` with a GPU and `cpu` without.
        overrides: Settings of the form `section.key=value`, applied last.
        masks: Object masks as a folder, a video or one image; or as labels (T, H, W), (H, W) of the
            first frame, or (H, W) by frame index. None keeps the run's masks or clicks, and "none"
            drops them to return to automatic objects.
        matches: Another tracker's `Tracks`, or a file of them, to supervise the fit and correct
            all tracks. None keeps the run's imported tracks, and "none" drops them.
        queries: (N, 3) points (t, y, x), or a CSV or .npz file of points, whose tracks are written
            to `tracks.npz`. Defaults to a grid.
        refit: Whether to fit a second field that is also supervised by manual pins; see `fit`.
        objects: One point (t, y, x) or box (t, y0, x0, y1, x1) per object, instead of `masks`.
            SAM 2 segments them and assigns the labels 1, 2, ... in this order.
        tracker: TrackerFunction to call for such tracks, on queries that omni chooses: "bootstapir"
            (recommended), "tapir", "cotracker3" (non-commercial), an entry point of
            `omni.trackers`, `module:function`, or `tracker(video, queries) -> (tracks, visible)`.
            It receives (T, H, W, 3) uint8 RGB frames and (N, 3) queries (t, y, x) in their pixels,
            and returns positions (N, T, 2) as (x, y) and their visibility (N, T). The run keeps
            the result. It is called again unless it has an unchanged attribute `cache_key`.
        matches_size: (H, W) of the frames that the positions of `matches` refer to, or (1, 1) if
            they are normalized. Defaults to the size that they state, or else to the video's.
        matches_order: Order of their axes of points (n) and frames (t), and of their coordinates.
        matches_frames: Their source frame numbers, as FIRST-LAST or FIRST-LASTxSTEP. Defaults to
            those that they state, or else to the processed frames.
        order: Convention of an array of queries; see `Run.tracks`.
        previews: Whether to write the preview videos and preliminary tracks.
        cluster: An `omni.Cluster` that computes the optical flow, the long tracks and the fit.

    Returns:
        The finished run, which can track any point of any frame.

    Raises:
        OmniError: An input or setting is invalid, a resource is unavailable, or the run is locked.
    """
    queries, layout = (
        apply_order(queries, order),
        Layout(matches_size, matches_order, matches_frames),
    )
    common = video, run, config, overrides, masks, objects, queries, previews, cluster
    return run_stages(
        Request(*common, fit=True, refit=refit, matches=matches, tracker=tracker, layout=layout)
    )


@validate_arguments
def track(
    video: Video,
    run: Run | Path | str | None = None,
    config: Config | str | None = None,
    overrides: Sequence[str] = (),
    masks: MaskSource = None,
    queries: Queries = None,
    objects: Objects = (),
    order: QueryOrder = "tyx",
    previews: bool = True,
    cluster: Executor | None = None,
) -> Run:
    """Track points by chaining optical flow, without fitting a motion field.

    Args:
        video: Video file, folder of frames, pattern, or array of frames; see `optimize`.
        run: Run folder or open run. Defaults to `runs/VIDEO_NAME`.
        config: Settings, preset name or YAML file; see `optimize` for the default.
        overrides: Settings of the form `section.key=value`, applied last.
        masks: Object masks; see `optimize`.
        queries: (N, 3) points (t, y, x), or a CSV or .npz file of points. Defaults to a grid.
        objects: One point (t, y, x) or box (t, y0, x0, y1, x1) per object, instead of `masks`.
            SAM 2 segments them and assigns the labels 1, 2, ... in this order.
        order: Convention of an array of queries; see `Run.tracks`.
        previews: Whether to write the preview videos and preliminary tracks.
        cluster: An `omni.Cluster` that computes the optical flow.

    Returns:
        The run, which can track any point. The tracks of the queries are in `run.paths.chains`.

    Raises:
        OmniError: An input or setting is invalid, a resource is unavailable, or the run is locked.
    """
    queries = apply_order(queries, order)
    return run_stages(
        Request(
            video, run, config, overrides, masks, objects, queries, previews, cluster, fit=False
        )
    )

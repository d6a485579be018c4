"""Preprocess a video outside of a command, as cutouts and tools do."""

from dataclasses import replace
from pathlib import Path
from typing import Any

from omni.config import Config, DescriptorConfig, ObjectConfig
from omni.io.masks import load_masks
from omni.io.video.source import VideoSource, open_video
from omni.pipeline.job import Job, Labels
from omni.pipeline.plan import Plan
from omni.pipeline.scheduler import complete_stages
from omni.storage.recipe import Stage
from omni.storage.stage import list_preprocessing
from omni.storage.store import Store

__all__ = ["complete_store", "keep_only_flow", "list_stages_up_to", "prepare"]


def prepare(
    video: VideoSource | Path | str,
    run: Path | str,
    config: Config,
    masks: Labels | Path | str | None = None,
    progress: bool = True,
    last: Stage | None = None,
) -> Store:
    """Preprocess a video into the store of a folder, without a lock or a saved request.

    Args:
        video: An open video, or the path of a video or image sequence.
        run: Run folder, created if missing.
        config: Settings of the run.
        masks: Object labels for some or all frames, or a path to load them from.
        progress: Whether to show progress bars on a terminal.
        last: Stage to stop after.

    Raises:
        OmniError: The video or masks are unreadable, or weights or disk space are unavailable.
    """
    source = video if isinstance(video, VideoSource) else open_video(video, config.data)
    labels = load_masks(masks, source) if isinstance(masks, Path | str) else masks
    job = Job(source, Store.create(run), config, list_stages_up_to(last), labels or {}, progress)
    return complete_store(Plan(job))


def keep_only_flow(config: Config, **flow: Any) -> Config:
    """Return settings for plain flow in every frame, with changes to their section `flow`."""
    plain = replace(config.flow, key_frame_motion=0.0, chain=False, appearance_threshold=0.0)
    return replace(
        config,
        effort="full",
        flow=replace(plain, **flow),
        descriptors=DescriptorConfig(provider="none"),
        objects=ObjectConfig(provider="none"),
    )


def complete_store(plan: Plan) -> Store:
    """Carry out a plan of preprocessing, and return the validated store."""
    complete_stages(plan)
    plan.job.store.check()
    return plan.job.store


def list_stages_up_to(last: Stage | None) -> list[Stage]:
    """List the preprocessing, up to `last` if that is given."""
    stages = list_preprocessing()
    return stages[: stages.index(last) + 1] if last else stages

"""Track clips with variants of omni, each of which is a checkout with its settings.

    WORK/clips/DATASET/CLIP/           generated and assembled clips
    WORK/commits/COMMIT/               source code of another commit
    WORK/runs/DATASET/CLIP/VARIANT/    output folder of `omni benchmark`, with the run in CLIP/

Each clip is a job of one thread, in a process of its own that imports omni from the checkout. So a
commit needs only its own `omni benchmark`, and all tracks are scored by the same code.
"""

import json
import logging
import os
import subprocess
import sys
import time
import zipfile
from collections.abc import Sequence
from dataclasses import dataclass, field
from io import BytesIO
from pathlib import Path
from typing import NamedTuple

from benchmarks.accuracy import cache
from benchmarks.accuracy.clips import Clip, GeneratedClip, locate_truth
from benchmarks.accuracy.suites import Suite
from benchmarks.record import REPO
from omni.errors import OmniError
from omni.evaluation.scores import Row
from omni.runtime.cores import count_usable_cores
from omni.runtime.files import atomic_path, make_folder, read_json, remove, write_atomic
from omni.runtime.hashing import digest, digest_files
from omni.runtime.memory import available_memory
from omni.runtime.progress import progress_bar

__all__ = ["Checkout", "Job", "Variant", "Workspace", "run_git", "track_suites"]

log = logging.getLogger("omni.accuracy")

PRESET = "cpu"

JOB_BYTES = 4 << 30
"""Memory that a job may need."""

POLL_SECONDS = 0.2
"""Interval at which the running jobs are checked."""

WARM_UP = Suite(
    "warm_up",
    "Warm-up",
    [GeneratedClip("slow", folder="warm_up", num_frames=16, size=(96, 128), num_queries=8)],
    gates=(),
    settings=[
        *("data.resolution=64", "objects.provider=none", "descriptors.provider=none"),
        *("sampling.num_tracks=400", "optim.steps=2", "optim.warm_start_steps=2"),
    ],
)
"""A tiny clip that compiles the kernels of a checkout, so that no other job's time includes it."""


class Checkout(NamedTuple):
    """The source code in a `folder`, with a `name` for its runs, and its hash `code`."""

    name: str
    folder: Path
    code: str

    @classmethod
    def open_current(cls) -> Checkout:
        """Return this checkout, with any uncommitted changes."""
        return cls("current", REPO, cache.hash_sources(REPO))

    @classmethod
    def open_commit(cls, revision: str, work: Path) -> Checkout:
        """Return a commit of this repository, which is unpacked into `work` on first use.

        Raises:
            OmniError: Git is missing, or does not know the revision.
        """
        commit = run_git("rev-parse", "--verify", f"{revision}^{{commit}}").decode()[:8]
        folder = work / "commits" / commit
        if not folder.is_dir():
            archive = run_git("archive", "--format=zip", commit, *cache.SOURCE_FOLDERS)
            make_folder(folder.parent)
            with atomic_path(folder) as temporary:
                zipfile.ZipFile(BytesIO(archive)).extractall(temporary)
        return cls(commit, folder, cache.hash_sources(folder))


def run_git(*arguments: str) -> bytes:
    """Return the output of Git in this repository, or raise `OmniError`."""
    try:
        return subprocess.run(["git", *arguments], cwd=REPO, capture_output=True, check=True).stdout
    except OSError, subprocess.CalledProcessError:
        raise OmniError(
            f"`git {' '.join(arguments)}` failed in {REPO}: give one of its commits with --base"
        ) from None


class Variant(NamedTuple):
    """A `checkout`, with `settings` that override the preset and those of a suite."""

    checkout: Checkout
    settings: tuple[str, ...] = ()

    def __str__(self) -> str:
        name = "this checkout" if self.checkout.folder == REPO else self.checkout.name
        return " with ".join(filter(None, [name, " ".join(self.settings)]))


@dataclass(frozen=True)
class Workspace:
    """The folders and the cache policy of one check.

    Attributes:
        work: Absolute path of the folder for the clips and the runs.
        data: Absolute path of the folder of the datasets.
        reuse: Last stage of this checkout that other code may have computed.
        reuses_base: Whether that code is the first variant's, if it is another commit. Otherwise,
            it is whatever computed the previous run of this checkout.
    """

    work: Path
    data: Path
    reuse: cache.Reuse = "none"
    reuses_base: bool = True


@dataclass(eq=False)
class Job:
    """The tracking of one clip with one variant.

    Attributes:
        suite: Suite of the clip.
        clip: The clip.
        variant: The code and its settings.
        workspace: Folders and cache policy.
        dataset: Result of `Clip.prepare`.
        original: Job whose stages it shares, as far as they are the same.
        waits_for: Jobs that must end before it starts.
    """

    suite: Suite
    clip: Clip
    variant: Variant
    workspace: Workspace
    dataset: Path
    original: Job | None = None
    waits_for: list[Job] = field(default_factory=list)

    def __str__(self) -> str:
        return f"{self.suite.name}/{self.clip.name} of {self.variant}"

    @property
    def settings(self) -> list[str]:
        """All overrides of the preset."""
        return [*self.suite.settings, *self.variant.settings]

    @property
    def code(self) -> str:
        """Hash of the source code."""
        return self.variant.checkout.code

    @property
    def reuse(self) -> cache.Reuse:
        """Last stage that other code may have computed, which is none for a commit."""
        is_current = self.variant.checkout.folder == REPO and self.suite is not WARM_UP
        return self.workspace.reuse if is_current else "none"

    @property
    def out(self) -> Path:
        """Output folder, of which each variant needs its own, because a run holds only one fit."""
        name = self.variant.checkout.name + (f"-{digest(self.settings)}" if self.settings else "")
        return self.workspace.work / "runs" / self.clip.folder / self.clip.name / name

    @property
    def run(self) -> Path:
        """Run folder."""
        return self.out / self.clip.name

    def read_rows(self) -> list[Row]:
        """Return the results of `omni benchmark`, one per method and query mode."""
        return read_json(self.out / "results.json")["results"]


def track_suites(
    suites: Sequence[Suite], variants: Sequence[Variant], workspace: Workspace
) -> list[Job]:
    """Track all clips with each variant, as far as they are not cached, and return the jobs.

    Raises:
        OmniError: An input is missing, a clip failed, or the source code changed meanwhile.
    """
    jobs = _plan_jobs(suites, variants, workspace)
    warm_ups = []
    if len(variants) > 1:  # only then are times compared
        checkouts = dict.fromkeys(variant.checkout for variant in variants)
        warm_ups = _plan_jobs([WARM_UP], list(map(Variant, checkouts)), workspace)
    for job in jobs:
        job.waits_for += [other for other in warm_ups if other.code == job.code]
    _run_jobs([*warm_ups, *jobs])
    return jobs


def _plan_jobs(
    suites: Sequence[Suite], variants: Sequence[Variant], workspace: Workspace
) -> list[Job]:
    """Prepare the clips, and let each job follow the earlier ones that it can share stages with."""
    clips = list(dict.fromkeys(clip for suite in suites for clip in suite.clips))
    for path in (path for clip in clips for path in clip.locate_inputs(workspace.data)):
        if not path.exists():
            raise OmniError(
                f"{path} is missing: give the folder of the datasets with --data (its layout is in "
                "docs/benchmark.md), or choose other --suites"
            )
    datasets = {}
    with progress_bar("preparing", len(clips), unit="clips") as bar:
        for clip in clips:
            datasets[clip] = clip.prepare(workspace.data, workspace.work / "clips")
            bar.update()

    jobs: list[Job] = []
    for suite in suites:
        for clip in suite.clips:
            for variant in variants:
                job = Job(suite, clip, variant, workspace, datasets[clip])
                earlier = [other for other in jobs if other.clip == clip]
                job.waits_for = [other for other in earlier if other.code == job.code]
                if job.reuse != "none" and workspace.reuses_base:
                    of_base = [other for other in earlier if other.code != job.code]
                    job.waits_for += of_base
                in_suite = [other for other in job.waits_for if other.suite is suite]
                job.original = next(iter(in_suite or job.waits_for), None)
                jobs.append(job)
    return jobs


def _run_jobs(jobs: Sequence[Job]) -> None:
    """Run jobs in order as soon as they can start, on as many cores as the memory allows.

    A failure stops only the jobs that wait for it, so that one clip does not waste a night.
    """
    slots = max(1, min(count_usable_cores(), available_memory() // JOB_BYTES))
    waiting = list(jobs)
    running: dict[Job, subprocess.Popen] = {}
    failed: list[Job] = []
    with progress_bar("tracking", len(jobs), unit="clips") as bar:
        try:
            while True:
                unfinished = {*waiting, *running, *failed}
                ready = [job for job in waiting if unfinished.isdisjoint(job.waits_for)]
                if not ready and not running:
                    break
                if ready and len(running) < slots:
                    waiting.remove(job := ready[0])
                    _update_cache(job)
                    if read_json(job.out / "finished.json") == _hash_job(job):
                        bar.update()
                    else:
                        running[job] = _start(job)
                    continue

                time.sleep(POLL_SECONDS)
                for job in [job for job, process in running.items() if process.poll() is not None]:
                    if not _finish(job, running.pop(job).returncode):
                        failed.append(job)
                    bar.update()
        finally:
            for job, process in running.items():
                process.terminate()
                process.wait()
                _notice_edit(job)
    if failed:
        raise OmniError("; ".join(map(_describe_failure, failed)))


def _update_cache(job: Job) -> None:
    """Give a job's run the stages that it can share, and discard those of other source code."""
    original = job.original.run if job.original else _find_run_of_same_code(job)
    if original not in (None, job.run):
        own = cache.read_hashes(job.run)
        offered = cache.read_hashes(original)
        is_same_code = offered["predict"] == job.code
        shared = cache.STAGES if is_same_code else cache.list_reused(job.reuse)
        if any(own[stage] not in (job.code, offered[stage]) for stage in shared):
            remove(job.out)
            cache.copy_run(original, job.run)

    before = cache.read_hashes(job.run)
    cache.discard_outdated(job.run, job.code, job.reuse)
    if cache.read_hashes(job.run) != before:
        remove(job.out / "finished.json")
        remove(job.out / "_clips")  # omni's code also unpacks the frames and the ground truth


def _find_run_of_same_code(job: Job) -> Path | None:
    """Return a finished run of a job's clip that only its code has computed, as before a commit."""
    # Sorted by length, the variants without settings come first.
    for marker in sorted(job.out.parent.glob("*/finished.json"), key=lambda path: len(str(path))):
        run = marker.parent / job.clip.name
        if set(cache.read_hashes(run).values()) == {job.code}:
            return run
    return None


def _hash_job(job: Job) -> str:
    """Hash what a finished job was asked for, which saves starting it again."""
    videos = sorted(job.dataset.glob("frames/*")) or [job.dataset.with_suffix(".mp4")]
    inputs = digest_files(locate_truth(job.dataset), *filter(Path.is_file, videos))
    return digest(inputs, job.suite.methods, job.suite.modes)


def _start(job: Job) -> subprocess.Popen:
    log.info("tracking %s", job)
    remove(job.out / "finished.json")
    settings = "device=cpu", "threads=1", "flow.workers=1", *job.settings
    command = [sys.executable, "-m", "omni.cli", "benchmark", job.dataset, "-o", job.out]
    command += ["--config", PRESET, *(f"--set={setting}" for setting in settings), "--jobs", "1"]
    command += ["--methods", *job.suite.methods, "--modes", *job.suite.modes]
    folder = job.variant.checkout.folder
    environment = os.environ | {"PYTHONPATH": str(folder), "OMP_NUM_THREADS": "1"}
    with open(job.out / "output.txt", "wb") as output:
        return subprocess.Popen(command, cwd=folder, env=environment, stdout=output, stderr=output)


def _finish(job: Job, exit_code: int) -> bool:
    """Return whether a job has succeeded, and if so, mark it as finished."""
    if _notice_edit(job):
        raise OmniError(f"the source code in {REPO} changed during the check: run it again")
    if not exit_code:
        write_atomic(job.out / "finished.json", json.dumps(_hash_job(job)).encode())
    return not exit_code


def _describe_failure(job: Job) -> str:
    path = job.out / "output.txt"
    lines = path.read_text(encoding="utf-8", errors="replace").splitlines()
    reasons = [line for line in lines if " failed and is excluded: " in line] or lines[-1:]
    return f"{job} failed: {''.join(reasons)} (see {path})"


def _notice_edit(job: Job) -> bool:
    """Return whether a job's source code has changed, and if so, distrust what it has computed.

    A process imports the code when it needs it, so an edit leaves results of either version.
    """
    is_edited = cache.hash_sources(job.variant.checkout.folder) != job.code
    if is_edited:
        cache.distrust(job.run, job.code)
    return is_edited

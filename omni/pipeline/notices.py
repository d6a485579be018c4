"""The refusals and the warnings of a command, which follow from the verdicts of its `Plan`.

An option that is given says what the user wants. One that is left out may just be forgotten, so it
must not cost anything without `--overwrite`.
"""

import logging
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import omni
from omni.config.merging import flatten_settings
from omni.errors import OmniError
from omni.pipeline.inputs import Inputs
from omni.pipeline.outputs.files import OutputFile
from omni.pipeline.plan import Plan, Verdict
from omni.pipeline.request import DATA_OPTIONS, Request, format_option, parse_key
from omni.pipeline.saved_request import IN_MEMORY, read_request
from omni.storage.layout import RunPaths
from omni.storage.recipe import Recipe, Stage
from omni.storage.report import confirm_stages, describe_other_versions
from omni.storage.settings import read_settings
from omni.storage.stage import UNFITTED_TRACKS

__all__ = [
    "announce_upgrade",
    "confirm_upgrade",
    "leaves_out_options",
    "refuse_accidental_loss",
    "warn_about_outdated_outputs",
]

log = logging.getLogger(__name__)

_UNKNOWN_REQUEST = Request(
    config=IN_MEMORY, masks=IN_MEMORY, queries=IN_MEMORY, matches=IN_MEMORY, dense=True
)
"""Stands in for a damaged request, which may have had any option."""


def leaves_out_options(inputs: Inputs) -> bool:
    """Return whether `refuse_accidental_loss` can have a reason, which needs no plan."""
    return any(_list_left_out_settings(inputs)) or bool(_list_left_out_options(inputs))


def refuse_accidental_loss(plan: Plan) -> None:
    """Raise `OmniError` if a result is lost because of an option that the command leaves out."""
    inputs = plan.job.inputs
    folder = inputs.folder
    lost = [stage for stage, step in plan.steps.items() if step.is_lost]
    losses = [
        (option, stage)
        for setting, option in _list_left_out_settings(inputs)
        for stage in _select_reached(plan, lost, setting)
    ]
    # `omni optimize` has tracks of its own, and leaves those of `omni track` as they are.
    own = [stage for stage in lost if stage is not UNFITTED_TRACKS or stage in plan.job.stages]
    left_out = _list_left_out_options(inputs)
    losses += [(format_option(n), stage) for stage in own for n in stage.options if n in left_out]
    if not losses:
        return

    options = ", ".join({option: None for option, _ in losses})
    results = ", ".join({plan.steps[stage].task.result.label: None for _, stage in losses})
    if read_request(folder):
        raise OmniError(
            f"{folder} was made with {options}, and leaving that out would discard {results}: "
            f"continue with the saved options by `omni {inputs.command} {folder} [options]`, "
            "or add --overwrite (overwrite=True in Python)"
        )
    raise OmniError(
        f"{RunPaths(folder).request} is missing or damaged, and this command would discard "
        f"{results}: repeat the options of the run ({options}), or add --overwrite"
    )


def _select_reached(plan: Plan, stages: list[Stage], setting: str) -> list[Stage]:
    """Return the stages that a setting changes by way of results that all change too."""

    @cache
    def is_reached(recipe: Recipe) -> bool:
        if isinstance(recipe, Stage) and not plan.steps[recipe].is_changed:
            return False
        return recipe.uses(setting) or any(map(is_reached, recipe.inputs))

    return [stage for stage in stages if is_reached(stage) and _is_work(plan, stage)]


def _is_work(plan: Plan, stage: Stage) -> bool:
    """Return whether a result is data, and not just a picture or a summary of other results."""
    return plan.steps[stage].task.result.is_read_by_queries or bool(stage.options)


def _read_previous_request(inputs: Inputs) -> Request:
    if inputs.continues:
        return inputs.request
    return saved.request if (saved := read_request(inputs.folder)) else _UNKNOWN_REQUEST


def _list_left_out_options(inputs: Inputs) -> set[str]:
    """List attributes of `Request`. One whose alternative is given is replaced instead."""
    given = inputs.request.given
    return _read_previous_request(inputs).update(given).given.keys() - given.keys()


def _list_left_out_settings(inputs: Inputs) -> Iterator[tuple[str, str]]:
    """Yield each setting that changes because an option is left out, with that option."""
    previous = _read_previous_request(inputs)
    saved = read_settings(inputs.folder)
    old = flatten_settings(saved) if saved else {}
    for key, value in flatten_settings(inputs.saved_config).items():
        if (key in old and old[key] == value) or _find_override(inputs.request, key):
            continue
        if option := _find_override(previous, key):
            yield key, option
        elif previous.config and not inputs.request.config:
            yield key, f"--config {Path(str(previous.config)).name}".removesuffix(f" {IN_MEMORY}")


def _find_override(request: Request, key: str) -> str:
    """Return the option that sets a setting or its section, as on the command line, or else ""."""
    for name in DATA_OPTIONS:
        if key == f"data.{name}" and getattr(request, name):
            return f"--{name} {getattr(request, name)}"
    for text in reversed(request.overrides):
        if f"{key}.".startswith(f"{parse_key(text)}."):
            return f"--set {text}"
    return ""


def announce_upgrade(plan: Plan) -> None:
    """Warn if other versions have made stages of a command, and say what becomes of them."""
    folder = plan.job.store.run
    if not (versions := describe_other_versions(folder, _list_report_entries(plan))):
        return
    outcome = (
        "because of the upgrade, the stages whose code has changed are computed again, and the "
        "outputs are written again"
    )
    if spared := plan.select(Verdict.SPARED):
        outcome = (
            "without the video they would come out worse, so they stay "
            f"({', '.join(stage.title for stage in spared if stage.title)}). To renew them, "
            "restore the video, or add --overwrite"
        )
    message = "%s has results of %s, and this is %s: %s"
    log.warning(message, folder, versions, omni.__version__, outcome)


def confirm_upgrade(plan: Plan) -> None:
    """Record which stages a finished command has upgraded, so that no later one announces them."""
    spared = {stage.name for stage in plan.select(Verdict.SPARED)}
    confirm_stages(plan.job.store.run, _list_report_entries(plan) - spared)


def _list_report_entries(plan: Plan) -> set[str]:
    """Return the entries of `report.json` that tell which version has made a command's stages."""
    job = plan.job
    names = {stage.name for stage in job.stages if not stage.is_preprocessing}
    return names if job.video is None else names | {"preprocess"}


def warn_about_outdated_outputs(plan: Plan) -> None:
    """Name each file that a finished command has left although it is outdated, and the remedy."""
    for stage, step in plan.steps.items():
        file = step.task.result
        is_left = step.is_lost and not step.is_written
        if is_left and isinstance(file, OutputFile) and file.path.exists():
            log.warning(
                "%s is out of date: delete it, or write it again with `omni %s %s`",
                file.path,
                file.command or stage.commands[-1],
                plan.job.store.run,
            )

"""MkDocs hook that generates the command and configuration references from the code."""

import inspect
import re
from collections.abc import Callable, Iterator
from itertools import groupby
from pathlib import Path
from typing import Any, Literal, get_args, get_origin

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files

from omni.cli.help import list_examples
from omni.cli.main import COMMAND_GROUPS
from omni.config.description import describe
from omni.config.schema import Config, Term

PRESET_FOLDER = Path(__file__).resolve().parents[1] / "configs"

CLI_INTRODUCTION = """# Commands

`omni COMMAND --help` prints the same information. See the [conventions](conventions.md) for
coordinates and frame numbers."""

CONFIG_INTRODUCTION = """# Configuration

Select a [preset](#presets) or your own YAML file with `--config`, and override single settings with
`--set`. `omni config` prints the resulting values.

```sh
omni optimize clip.mp4 --config cpu --set data.resolution=320 --set optim.steps=1000
```"""


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the generated pages to the site."""
    for name, blocks in (("cli.md", render_commands()), ("configuration.md", render_settings())):
        files.append(File.generated(config, name, content="\n\n".join(blocks)))
    return files


def render_commands() -> Iterator[str]:
    """Yield the Markdown blocks of the command reference."""
    yield CLI_INTRODUCTION
    for title, commands in COMMAND_GROUPS.items():
        yield f"## {title}"
        for command in commands:
            yield f"### omni {command.__name__}"
            yield re.split(r"\n(?:Args|Examples):", inspect.getdoc(command))[0]
            yield "\n".join(["```sh", *list_examples(command), "```"])
            yield format_table(("Argument", "Description"), list(describe_arguments(command)))


def describe_arguments(command: Callable[..., None]) -> Iterator[tuple[str, str]]:
    """Yield the command-line syntax and the description of each argument."""
    unwrapped = re.sub(r"\n {8,}", " ", inspect.getdoc(command))
    descriptions = dict(re.findall(r"^ {4}(\w+): (.*)", unwrapped, re.MULTILINE))
    for name, parameter in inspect.signature(command).parameters.items():
        description = descriptions[name]
        if choices := list_choices(parameter.annotation):
            description += f" Choices: {', '.join(f'`{choice}`' for choice in choices)}."
        if parameter.default is parameter.empty:
            description += " **Required.**"
        elif parameter.default:
            description += f" Default: `{parameter.default}`."
        yield format_argument(parameter), description


def format_argument(parameter: inspect.Parameter) -> str:
    """Format a parameter as tyro exposes it, applying any `tyro.conf.arg` annotation."""
    overrides = {
        key: value
        for annotation in getattr(parameter.annotation, "__metadata__", ())
        for key in ("name", "aliases", "metavar")
        if (value := getattr(annotation, key, None))
    }
    name = overrides.get("name", parameter.name).replace("_", "-")
    if parameter.kind is parameter.POSITIONAL_ONLY:
        return f"`{name.upper()}`"
    if parameter.default is True:
        return f"`--{name}`, `--no-{name}`"
    flags = ", ".join(f"`{flag}`" for flag in (*overrides.get("aliases", ()), f"--{name}"))
    return (
        flags if list_choices(parameter.annotation) else f"{flags} {overrides.get('metavar', '')}"
    )


def list_choices(annotation: Any) -> list[str]:
    """List the values of all `Literal` types inside a type annotation."""
    if get_origin(annotation) is Literal:
        return list(get_args(annotation))
    return [choice for inner in get_args(annotation) for choice in list_choices(inner)]


def render_settings() -> Iterator[str]:
    """Yield the Markdown blocks of the configuration reference."""
    yield CONFIG_INTRODUCTION
    defaults = Config()
    for section, settings in groupby(describe(defaults), lambda row: row[0].rpartition(".")[0]):
        yield f"## {section or 'General'}"
        if section:
            yield inspect.getdoc(getattr(defaults, section))
        if section == "loss":
            yield inspect.getdoc(Term)
        rows = [(f"`{key}`", f"`{value}`", description) for key, value, description in settings]
        yield format_table(("Setting", "Default", "Description"), rows)
    yield "## Presets"
    for path in sorted(PRESET_FOLDER.glob("*.yaml"), key=lambda path: path.stem):
        yield f"### {path.stem}\n\n```yaml\n{path.read_text(encoding='utf-8')}```"


def format_table(header: tuple[str, ...], rows: list[tuple[str, ...]]) -> str:
    """Format a Markdown table."""
    lines = [header, ["---"] * len(header), *rows]
    return "\n".join(" | ".join(cell.replace("|", r"\|") for cell in line) for line in lines)

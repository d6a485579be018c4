"""MkDocs hook that generates the command and configuration references from the code."""

import inspect
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path
from typing import Literal, get_args, get_origin

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files

from omni.cli.commands import find_command_groups
from omni.cli.help import list_examples, read_description
from omni.cli.signatures import Option, list_options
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
    for title, commands in find_command_groups().items():
        yield f"## {title}"
        for command in commands:
            yield f"### omni {command.__name__}"
            yield read_description(command)
            yield "\n".join(["```sh", *list_examples(command), "```"])
            listed = sorted(list_options(command).values(), key=lambda option: bool(option.heading))
            for heading, options in groupby(listed, lambda option: option.heading):
                rows = [(format_syntax(option), describe_option(option)) for option in options]
                column = f"{heading.capitalize()} option" if heading else "Argument"
                yield format_table((column, "Description"), rows)


def format_syntax(option: Option) -> str:
    """Format the spellings of an option and the placeholder of its value."""
    if not option.flag:
        return f"`{option.parameter.name.upper()}`"
    if option.kind is bool and option.parameter.default is None:
        return f"`{option.flag}`, `--no-{option.flag[2:]}`"
    if option.parameter.default is True:
        return f"`--no-{option.flag[2:]}`"
    flags = ", ".join(f"`{flag}`" for flag in (*option.aliases, option.flag))
    return flags if list_choices(option.kind) else f"{flags} {option.metavar}"


def describe_option(option: Option) -> str:
    """Return the help of an option, followed by its choices and its default."""
    description, default = option.help, option.parameter.default
    if choices := list_choices(option.kind):
        description += f" Choices: {', '.join(f'`{choice}`' for choice in choices)}."
    if option.is_required:
        return f"{description} **Required.**"
    return (
        f"{description} Default: `{default}`." if default and default is not True else description
    )


def list_choices(kind: object) -> list[str]:
    """List the values of all `Literal` types inside a type."""
    if get_origin(kind) is Literal:
        return list(get_args(kind))
    return [choice for inner in get_args(kind) for choice in list_choices(inner)]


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

"""Check that the files, links, settings, modules and options named in the documents exist."""

import ast
import pkgutil
import re
from pathlib import Path

import pytest

import omni
from omni.cli.commands import find_commands
from omni.cli.signatures import list_options
from omni.config.description import describe

REPO = Path(__file__).resolve().parents[1]
DOCUMENTS = [REPO / "README.md", REPO / "CONTRIBUTING.md", *sorted((REPO / "docs").rglob("*.md"))]
FILE_REFERENCE = re.compile(
    r"(?P<path>[\w./-]+\.(?:py|md|ya?ml|json|ipynb|toml|txt|safetensors))(?::(?P<name>[\w.]+))?"
)
RUN_FILE = re.compile(
    r"(report|results|manifest|request|outcome|edits[-\w]*|layers|quality)\.json|config\.yaml"
    r"|(checkpoint|warm)\.safetensors"
)
ENTRY_POINT_GROUPS = {"omni.tracks", "omni.flow", "omni.trackers"}
FLAGS = {
    name: {
        "help",
        *(re.sub("^--(no-)?", "", option.flag) for option in list_options(command).values()),
    }
    for name, command in find_commands().items()
}

every_document = pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: path.name)


def find_code_spans(text):
    return re.findall(r"`([^`\n]+)`", text)


def find_snippets(document):
    """Return the inline code spans and shell commands of a document, without comments."""
    text = document.read_text(encoding="utf-8")
    shell = "".join(re.findall(r"^```sh\n(.*?)^```", text, re.DOTALL | re.MULTILINE))
    lines = shell.replace("\\\n", " ").splitlines()
    return [snippet.split(" #")[0] for snippet in find_code_spans(text) + lines]


def find_defined_names(path):
    """Return the names of the functions, classes and variables that a module defines."""
    names = set()
    for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
        if isinstance(node, ast.FunctionDef | ast.ClassDef):
            names.add(node.name)
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            names.add(node.id)
    return names


@every_document
def test_referenced_files_and_names_exist(document):
    for section in re.split(r"^#+ ", document.read_text(encoding="utf-8"), flags=re.MULTILINE):
        spans = find_code_spans(section)
        # A path may be relative to a folder that its section mentions.
        roots = [REPO, document.parent, *(REPO / span for span in spans if span.endswith("/"))]
        for match in filter(None, map(FILE_REFERENCE.fullmatch, spans)):
            if RUN_FILE.search(match["path"]):
                continue
            path = next(filter(Path.is_file, (root / match["path"] for root in roots)), None)
            assert path, match[0]
            if match["name"]:
                assert set(match["name"].split(".")) <= find_defined_names(path), match[0]


@every_document
def test_links_resolve(document):
    text = document.read_text(encoding="utf-8")
    for target, anchor in re.findall(r"\]\((?!https?:)([^)#\s]*)(?:#([^)\s]*))?\)", text):
        path = document.parent / target if target else document
        assert path.exists(), target
        if anchor:
            titles = re.findall(r"^#+ (.*)$", path.read_text(encoding="utf-8"), re.MULTILINE)
            anchors = {re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in titles}
            assert anchor in anchors, f"{target}#{anchor}"


@every_document
def test_settings_and_modules_exist(document):
    keys = {key for key, _, _ in describe(omni.Config())}
    sections = {key.partition(".")[0] for key in keys}
    for snippet in find_snippets(document):
        for section, name in re.findall(r"(?:^|\s|--set=)(\w+)\.(\w+)(?==|$)", snippet):
            if section in sections and not FILE_REFERENCE.match(snippet):
                assert f"{section}.{name}" in keys
        if re.fullmatch(r"omni(\.\w+)+", snippet) and snippet not in ENTRY_POINT_GROUPS:
            pkgutil.resolve_name(snippet)


@every_document
def test_commands_and_options_exist(document):
    all_options = set().union(*FLAGS.values())
    for snippet in find_snippets(document):
        options = set(re.findall(r"--(?:no-)?([\w-]+)", snippet))
        if command := re.search(r"(?:^|\s)omni (\w+)", snippet):
            assert options <= FLAGS[command[1]], snippet
        elif snippet.startswith("--") and document.parent.name == "how-to":
            assert options <= all_options, snippet


def test_api_reference_covers_the_public_names():
    text = (REPO / "docs" / "api.md").read_text(encoding="utf-8")
    documented = set(re.findall(r"^::: .*\.(\w+)$", text, re.MULTILINE))
    assert documented >= set(omni.__all__)

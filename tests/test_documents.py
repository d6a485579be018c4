"""What the documents name is there, and the examples in docstrings give what they say."""

import ast
import doctest
import importlib
import pkgutil
import re
import tokenize
from dataclasses import fields, is_dataclass
from pathlib import Path

import pytest

from omni.cli.main import COMMANDS
from omni.config import Config

REPO = Path(__file__).resolve().parents[1]
DOCUMENTS = [REPO / "README.md", REPO / "CONTRIBUTING.md", *sorted((REPO / "docs").glob("*.md"))]
"""Those that describe the present; dated measurements name what there was."""

FILE = re.compile(r"([\w./-]+\.(?:py|md|ya?ml|json|ipynb|toml|txt|safetensors))(?::([\w.]+))?")
MADE = re.compile(
    r"(report|results|manifest|inputs|outcome|edits|points|anchors\.partial)\.json"
    r"|config\.yaml|log\.txt"
)
"""Files of a run, of which documents speak as well."""
EXAMPLES = re.compile(r"NAME|THEME|LIST|^(tracks|t|q)\.")
OFFERED = {"omni.tracks", "omni.flow"}
"""Groups of entry points, which are called like modules."""


def spans(text):
    """The pieces of code in a document, each with the folders that its section names: paths start
    from them, from the repository, or from the document.
    """
    for section in re.split(r"^#+ ", text, flags=re.MULTILINE):
        found = re.findall(r"`([^`\n]+)`", section)
        folders = [span for span in found if (REPO / span).is_dir()]
        for span in found:
            yield folders, span


def defined(path):
    """Names in a module: functions, classes, constants, and the attributes of classes."""
    names = set()
    for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
        if isinstance(node, ast.FunctionDef | ast.ClassDef):
            names.add(node.name)
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            targets = node.targets if isinstance(node, ast.Assign) else [node.target]
            names |= {target.id for target in targets if isinstance(target, ast.Name)}
    return names


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: path.name)
def test_files_and_their_names_are_there(document):
    missing = []
    for folders, span in spans(document.read_text(encoding="utf-8")):
        found = FILE.fullmatch(span)
        if found is None or MADE.search(found[1]) or EXAMPLES.search(found[1]):
            continue
        places = (REPO, document.parent, *(REPO / folder for folder in folders))
        path = next((p / found[1] for p in places if (p / found[1]).is_file()), None)
        if path is None or (found[2] and not {*found[2].split(".")} <= defined(path)):
            missing.append(span)
    assert not missing


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: path.name)
def test_links_lead_somewhere(document):
    text = document.read_text(encoding="utf-8")
    targets = re.findall(r"\]\((?!https?:)([^)#\s]*)(?:#([^)\s]*))?\)", text)
    for target, heading in targets:
        path = document.parent / target if target else document
        assert path.exists(), target
        if heading and path.suffix == ".md":
            titles = re.findall(r"^#+ (.*)$", path.read_text(encoding="utf-8"), re.MULTILINE)
            anchors = {re.sub(r"[^\w\- ]", "", t.lower()).replace(" ", "-") for t in titles}
            assert heading in anchors, f"{target}#{heading}"


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: path.name)
def test_settings_commands_and_modules_are_there(document):
    sections = {
        f.name: {k.name for k in fields(f.type)} for f in fields(Config) if is_dataclass(f.type)
    }
    text = document.read_text(encoding="utf-8")
    blocks = re.findall(r"^```sh\n(.*?)^```", text, re.DOTALL | re.MULTILINE)
    code = [span for _, span in spans(text)] + [
        line for block in blocks for line in block.split("\n")
    ]
    missing = []
    for piece in (line.split(" #")[0] for line in code):
        for section, name in re.findall(r"(?:^|\s|--set=)(\w+)\.(\w+)(?==|$)", piece):
            if section in sections and name not in sections[section] and not FILE.match(piece):
                missing.append(piece)
        if re.fullmatch(r"omni(\.\w+)+", piece) and not (piece in OFFERED or resolves(piece)):
            missing.append(piece)
        for command, rest in re.findall(r"(?:^|\s)omni (\w+)([^#|]*)", piece):
            known = COMMANDS.get(command)
            flags = set(re.findall(r"--(?:no-)?([\w-]+)", rest))
            if known is None or not flags <= options_of(known):
                missing.append(piece)
    assert not missing


def options_of(command):
    """Long options of a command, as its function names them."""
    names = command.__code__.co_varnames[: command.__code__.co_argcount]
    renamed = {"overrides": "set", "preset": "config"}
    return {renamed.get(name, name).replace("_", "-") for name in names} | {"version", "help"}


def resolves(name):
    """Whether a dotted name can be imported or looked up."""
    try:
        pkgutil.resolve_name(name)
    except (ImportError, AttributeError):
        return False
    return True


def test_letters_of_shapes_are_those_of_the_conventions():
    text = (REPO / "docs" / "conventions.md").read_text(encoding="utf-8")
    letters = re.findall(r"\b([A-Z])\b", text.split("Letters, the same everywhere:")[1])
    shapes = ""
    for path in (REPO / "omni").rglob("*.py"):
        with tokenize.open(path) as file:
            shapes += " ".join(re.findall(r"\((?:[\w']+, ?)*[\w']+,?\)", file.read()))
    assert letters and not [n for n in letters if not re.search(rf"\b{n}\b", shapes)]


def modules():
    """Dotted names of all modules; the folder `preprocess` is `omni.preprocess`."""
    for folder, above in (("omni", ""), ("preprocess", "omni.")):
        for path in sorted((REPO / folder).rglob("*.py")):
            parts = path.relative_to(REPO).with_suffix("").parts
            if parts[-1] != "__main__":
                yield above + ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


def test_examples_give_what_they_say():
    count = 0
    for name in modules():
        try:
            module = importlib.import_module(name)
        except ImportError:
            continue  # a format whose library is not installed
        result = doctest.testmod(
            module, optionflags=doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE
        )
        assert not result.failed, name
        count += result.attempted
    assert count > 60

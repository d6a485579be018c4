"""Import behavior and declared dependencies. `make lint` checks the layers with import-linter."""

import ast
import re
import subprocess
import sys
import tomllib
from importlib.metadata import packages_distributions
from importlib.util import find_spec
from pathlib import Path

import pytest

import omni

REPO = Path(__file__).resolve().parents[1]


@pytest.mark.parametrize("name", ["preprocess", "configs"])
def test_sibling_folder_is_a_subpackage(name):
    assert Path(find_spec(f"omni.{name}").origin) == REPO / name / "__init__.py"


@pytest.mark.parametrize("name", ["tests", "omni", "docs", "scripts", "benchmarks"])
def test_other_folders_are_not_subpackages(name):
    assert find_spec(f"omni.{name}") is None


def test_public_names_resolve():
    assert all(getattr(omni, name).__name__ == name and name in dir(omni) for name in omni.__all__)
    assert not hasattr(omni, "missing")


@pytest.mark.parametrize(
    "code",
    [
        "import omni; omni.OmniError, omni.Config, omni.load_config",
        "from omni.cli import main; main(['--help'])",
        "from omni.cli import main; main(['optimize', '--help'])",
    ],
)
def test_import_and_help_do_not_load_heavy_libraries(code):
    script = (
        "import sys\n"
        f"try:\n    {code}\n"
        "except SystemExit as error:\n    assert not error.code\n"
        "heavy = {'torch', 'cv2', 'scipy', 'tensorboard'} & sys.modules.keys()\n"
        "sys.exit(f'loaded {heavy}' if heavy else 0)"
    )
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True)
    assert result.returncode == 0, result.stderr
    assert ("usage" in result.stdout.lower()) == ("help" in code)


def list_imports():
    for path in [*(REPO / "omni").rglob("*.py"), *(REPO / "preprocess").rglob("*.py")]:
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(node, ast.Import):
                yield from (alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom):
                yield node.module


def normalize(requirement):
    return re.match(r"[\w-]+", requirement)[0].lower().replace("_", "-")


def test_every_imported_package_is_declared():
    project = tomllib.loads((REPO / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    extras = project["optional-dependencies"]
    optional = [item for name in extras.keys() - {"dev", "docs"} for item in extras[name]]
    declared = set(map(normalize, project["dependencies"] + optional))
    providers = packages_distributions() | {"rerun": ["rerun-sdk"]}  # installed via a .pth file
    imported = {name.split(".")[0] for name in list_imports()} - {"omni", *sys.stdlib_module_names}
    for name in imported:
        assert declared & set(map(normalize, providers.get(name, [name]))), name

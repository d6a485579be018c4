"""Import behavior and declared dependencies. `make lint` checks the layers with import-linter."""

import ast
import inspect
import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections import Counter
from graphlib import TopologicalSorter
from importlib.metadata import packages_distributions
from importlib.util import find_spec
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml
from packaging.requirements import Requirement

import omni
from omni.correspondences.imported.named import NAMED_TRACKERS
from scripts import link_packages

REPO = Path(__file__).resolve().parents[1]
PROJECT = tomllib.loads((REPO / "pyproject.toml").read_text(encoding="utf-8"))["project"]


@pytest.mark.parametrize("name", ["preprocess", "configs"])
def test_sibling_folder_is_a_subpackage(name):
    assert Path(find_spec(f"omni.{name}").origin) == REPO / name / "__init__.py"


@pytest.mark.parametrize("name", ["tests", "omni", "docs", "scripts", "benchmarks"])
def test_other_folders_are_not_subpackages(name):
    assert find_spec(f"omni.{name}") is None


def test_public_names_resolve():
    assert all(getattr(omni, name).__name__ == name and name in dir(omni) for name in omni.__all__)
    assert not hasattr(omni, "missing")


def test_public_signatures_can_be_inspected():
    """An unquoted type that only type checkers import would raise a NameError."""
    members = [getattr(omni, name) for name in omni.__all__]
    for owner in list(filter(inspect.isclass, members)):
        members += [value for name, value in inspect.getmembers(owner) if name[0] != "_"]
    functions = [item for item in members if inspect.isfunction(item) or inspect.ismethod(item)]
    assert {omni.optimize, omni.Run.tracks} < set(functions)
    assert all(isinstance(inspect.signature(item), inspect.Signature) for item in functions)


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


def test_no_module_imports_itself_through_others():
    """Unlike import-linter, this sees the stubs, and circles through a package's own names."""
    texts = {}
    for path in [*REPO.glob("omni/**/*.py*"), *REPO.glob("preprocess/**/*.py*")]:
        if path.suffix in (".py", ".pyi"):
            name = ".".join(path.relative_to(REPO).with_suffix("").parts).removesuffix(".__init__")
            name = re.sub("^preprocess", "omni.preprocess", name)
            text = path.read_text(encoding="utf-8").replace("from .", f"from {name}.")
            texts[name] = texts.get(name, "") + text
    graph = TopologicalSorter()
    for name, text in texts.items():
        for source, names in re.findall(r"^ *from (omni\S*) import (\([^)]*|.*)", text, re.M):
            # `omni.__version__` is set before its modules load; `import omni` serves only that.
            for member in set(re.findall(r"\w+", names)) - {"__version__", "configs", "as"}:
                graph.add(name, f"{source}.{member}" if f"{source}.{member}" in texts else source)
        graph.add(name, *re.findall(r"^ *import (omni\.[\w.]+)", text, re.M))
    assert {"omni", "omni.preprocess"} < set(graph.static_order())  # a circle raises CycleError


def normalize(requirement):
    return re.match(r"[\w-]+", requirement)[0].lower().replace("_", "-")


def test_every_imported_package_is_declared():
    extras = PROJECT["optional-dependencies"]
    optional = [item for name in extras.keys() - {"dev", "docs"} for item in extras[name]]
    declared = set(map(normalize, PROJECT["dependencies"] + optional))
    declared |= {"tinycudann", "opencv-python-headless"}  # see docs/installation.md
    # The first is installed via a .pth file, and the second not on every Python.
    providers = packages_distributions() | {"rerun": ["rerun-sdk"], "pxr": ["usd-core"]}
    imported = {name.split(".")[0] for name in list_imports()} - {"omni", *sys.stdlib_module_names}
    for name in imported:
        assert declared & set(map(normalize, providers.get(name, [name]))), name


def test_the_metadata_suits_a_package_index():
    groups = PROJECT["dependencies"], *PROJECT["optional-dependencies"].values()
    assert not any(Requirement(text).url for group in groups for text in group)
    assert not re.search(r"\]\((?!https:)", PROJECT["readme"]["text"])


def test_an_extra_has_what_the_trackers_need():
    needed = {name for recipe in NAMED_TRACKERS.values() for name in recipe.requirements}
    assert needed == set(map(normalize, PROJECT["optional-dependencies"]["trackers"]))


def test_the_conda_environment_has_no_extras():
    *_, packages = yaml.safe_load((REPO / "environment.yml").read_text())["dependencies"]
    assert "-e ." in packages["pip"]


def test_every_environment_has_the_same_python():
    version = (REPO / ".python-version").read_text().strip()
    assert PROJECT["requires-python"] == f">={version}"
    assert f"python ={version} " in (REPO / "environment.yml").read_text()
    assert f"python:{version}-" in (REPO / ".github/workflows/ci.yml").read_text()


def test_the_readme_is_checked_on_the_newest_supported_python():
    newest = max(re.findall(r"Python :: (3\.\d+)", " ".join(PROJECT["classifiers"])))
    assert f"PYENV_VERSION={newest} python{newest}\n" in (REPO / "Makefile").read_text()
    assert f"python install {newest}\n" in (REPO / ".github/workflows/ci.yml").read_text()


def test_the_names_of_test_modules_are_unique():
    """Pytest cannot collect two of one name, which `make test` may run in different halves."""
    counts = Counter(path.name for path in (REPO / "tests").rglob("test_*.py"))
    assert [name for name, count in counts.items() if count > 1] == []


def run_python(folder, *arguments):
    """Run Python in a folder whose packages come before the installed ones."""
    options = {"cwd": folder, "env": os.environ | {"PYTHONPATH": str(folder)}, "text": True}
    return subprocess.run([sys.executable, *arguments], capture_output=True, **options)


def write_files(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def test_a_namespace_package_of_the_same_name_stays_importable(tmp_path):
    names = "omni/kit/app.py", "extension/omni/kit/window.py", "extension/omni/isaac/__init__.py"
    write_files(tmp_path, dict.fromkeys([*names, "old/omni/__init__.py", "old/omni/gone.py"], ""))
    script = (
        "import importlib.util, sys, omni.kit.app\n"
        "sys.path += ['extension', 'old']\n"
        "import omni.isaac, omni.kit.window\n"
        "assert omni.load_config('cpu') and not importlib.util.find_spec('omni.gone')"
    )
    assert not run_python(tmp_path, "-c", script).stderr


@pytest.fixture
def checkout(tmp_path, monkeypatch):
    """A minimal checkout without links, on which `link_packages` acts."""
    folder = tmp_path / "checkout"
    register = "from omni._checkout import register_sibling_packages\nregister_sibling_packages()"
    write_files(folder, {"omni/__init__.py": register})
    write_files(
        folder, {f"{name}/__init__.py": "" for name in ("preprocess", "configs", "scripts")}
    )
    for name in ("omni/_checkout.py", "scripts/link_packages.py"):
        shutil.copy(REPO / name, folder / name)
    monkeypatch.setattr(link_packages, "REPO", folder)
    return folder


def locate_preprocess(folder):
    """Return the folder from which a new process imports `omni.preprocess`."""
    result = run_python(folder, "-c", "import omni.preprocess as p; print(p.__file__)")
    return Path(result.stdout.strip()).parent


def test_links_lead_to_the_sibling_folders_and_imports_bypass_them(checkout, capsys):
    link_packages.main()
    link_packages.main()
    assert not capsys.readouterr().err
    for name in ("preprocess", "configs"):
        assert (checkout / "omni" / name).samefile(checkout / name)
    assert locate_preprocess(checkout) == checkout / "preprocess"


@pytest.mark.skipif(sys.platform == "win32", reason="symbolic links need a privilege")
def test_links_into_another_checkout_are_not_imported_and_are_renewed(checkout, tmp_path):
    write_files(tmp_path, {"other/__init__.py": ""})
    (checkout / "omni/preprocess").symlink_to(tmp_path / "other")
    (checkout / "omni/configs").symlink_to(tmp_path / "missing")
    assert locate_preprocess(checkout) == checkout / "preprocess"
    link_packages.main()
    for name in ("preprocess", "configs"):
        assert (checkout / "omni" / name).samefile(checkout / name)
    assert (tmp_path / "other/__init__.py").exists()


def test_a_nested_folder_is_preserved_and_is_imported_only_outside_a_checkout(checkout, capsys):
    write_files(checkout, {"omni/preprocess/__init__.py": ""})
    link_packages.main()
    assert "unused copy" in capsys.readouterr().err
    assert locate_preprocess(checkout) == checkout / "preprocess"
    shutil.rmtree(checkout / "scripts")
    assert locate_preprocess(checkout) == checkout / "omni/preprocess"


@pytest.mark.parametrize("platform", ["linux", "win32"])
def test_setup_and_imports_work_without_symbolic_links(checkout, platform, monkeypatch, capsys):
    def refuse(*_, **__):
        raise PermissionError

    junctions = {}
    with monkeypatch.context() as patch:
        patch.setattr(Path, "symlink_to", refuse)
        patch.setattr(sys, "platform", platform)
        patch.setitem(sys.modules, "_winapi", SimpleNamespace(CreateJunction=junctions.__setitem__))
        link_packages.main()
    if platform == "win32":
        assert junctions[str(checkout / "configs")] == str(checkout / "omni/configs")
    else:
        assert "cannot link omni/configs" in capsys.readouterr().err
    assert locate_preprocess(checkout) == checkout / "preprocess"


BROKEN_OPENCV = {
    "cv2/__init__.py": "raise ImportError('libGL.so.1: cannot open shared object file')"
}


@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        (["-m", "omni.cli", "optimize", "clip.mp4"], 2),
        (["-m", "omni.cli", "doctor"], 1),
        (["-c", "import omni\ntry: omni.load\nexcept omni.OmniError as error: print(error)"], 0),
    ],
    ids=["optimize", "doctor", "python"],
)
def test_a_missing_libgl_gives_one_message_with_the_remedy(tmp_path, arguments, code):
    write_files(tmp_path, BROKEN_OPENCV)
    result = run_python(tmp_path, *arguments)
    said = result.stdout + result.stderr
    assert result.returncode == code and "Traceback" not in said and said.count("libGL") == 1
    assert re.search("pip uninstall -y opencv-python.* install opencv-python-headless", said)

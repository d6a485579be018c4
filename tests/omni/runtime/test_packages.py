"""The advice for a missing optional package, and its agreement with pyproject.toml."""

import re
import sys
import tomllib
from pathlib import Path
from types import ModuleType

import pytest
from packaging.requirements import Requirement

from omni.cluster.api import Cluster
from omni.errors import OmniError
from omni.runtime import packages

REPO = Path(__file__).parents[3]
PROJECT = tomllib.loads((REPO / "pyproject.toml").read_text(encoding="utf-8"))["project"]
OPTIONAL = {
    requirement.name: (extra, requirement.marker)
    for extra in ("cluster", "science", "trackers", "vfx")
    for requirement in map(Requirement, PROJECT["optional-dependencies"][extra])
}


def explain(error, extra):
    with pytest.raises(OmniError) as caught, packages.explain_missing_packages("this", extra):
        raise error
    return str(caught.value)


@pytest.mark.parametrize("minor", [14, 15, 16])
@pytest.mark.parametrize(("module", "package"), packages._PACKAGES.items())
def test_only_a_package_that_its_extra_leaves_out_asks_for_another_python(
    monkeypatch, module, package, minor
):
    extra, marker = OPTIONAL[package]
    is_left_out = marker is not None and not marker.evaluate({"python_version": f"3.{minor}"})
    with monkeypatch.context() as patch:
        patch.setattr(sys, "version_info", (3, minor, 0))
        message = explain(ModuleNotFoundError(name=f"{module}.part"), extra)
    assert f"needs {package}" in message and f'pip install ".[{extra}]"' in message
    assert ("Python 3.14" in message) == is_left_out
    assert is_left_out or f"`pip install {package}`" in message


@pytest.mark.parametrize(
    "error",
    [ModuleNotFoundError("No yaml", name="yaml"), ImportError("bad", name="pandas", path="a.so")],
)
def test_another_failure_gives_its_reason_and_guesses_no_package(error):
    message = explain(error, "science")
    assert str(error) in message and f"install {error.name}" not in message


def test_a_folder_with_the_name_of_a_package_counts_as_missing(monkeypatch):
    monkeypatch.setitem(sys.modules, "tables", ModuleType("tables"))
    with pytest.raises(OmniError, match="needs tables"):
        with packages.explain_missing_packages("this", "science"):
            from tables import File  # noqa: F401


def test_a_missing_engine_is_named(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "ray", None)
    monkeypatch.delitem(sys.modules, "omni.cluster.ray", raising=False)
    with pytest.raises(OmniError, match="--engine ray needs ray"):
        Cluster("ray").connect(tmp_path, "cpu")


def test_no_command_installs_omni_from_a_package_index():
    paths = [*REPO.glob("*.md"), *REPO.glob("docs/**/*.md"), *REPO.glob("omni/**/*.py")]
    command = re.compile(r"install (-\S+ )*[\"']?omni.motion")
    assert [path for path in paths if command.search(path.read_text(encoding="utf-8"))] == []

"""Print pip constraints that pin each dependency and optional feature to its declared minimum."""

import tomllib
from pathlib import Path

DEVELOPER_EXTRAS = "dev", "docs"


def list_minimum_versions() -> list[str]:
    """Return the requirements of users in pyproject.toml, with `==` instead of `>=`."""
    text = (Path(__file__).resolve().parents[1] / "pyproject.toml").read_text(encoding="utf-8")
    project = tomllib.loads(text)["project"]
    requirements = list(project["dependencies"])
    for name, extra in project["optional-dependencies"].items():
        if name not in DEVELOPER_EXTRAS:
            requirements += extra
    return [requirement.replace(">=", "==") for requirement in requirements]


if __name__ == "__main__":
    print(*list_minimum_versions(), sep="\n")

"""The code version that results are recorded with."""

import subprocess

import omni
from omni.runtime.provenance import code_revision
from omni.storage import report


def test_commit_ignores_a_repository_around_the_environment(tmp_path, monkeypatch):
    git = ["git", "-C", str(tmp_path), "-c", "user.name=a", "-c", "user.email=a@example.org"]
    for command in ("init", "commit --allow-empty -m first", "tag -a mine -m mine"):
        subprocess.run([*git, *command.split()], check=True, capture_output=True)
    for root, expected in ((".venv/site-packages", omni.__version__), (".", "mine")):
        folder = tmp_path / root / "omni" / "system"
        folder.mkdir(parents=True)
        monkeypatch.setattr(report, "__file__", str(folder / "report.py"))
        assert code_revision() == expected

"""The code version that results are recorded with."""

import subprocess

import omni
from omni.runtime import provenance
from omni.runtime.provenance import code_revision


def test_revision_ignores_enclosing_repository(tmp_path, monkeypatch):
    git = ["git", "-C", str(tmp_path), "-c", "user.name=a", "-c", "user.email=a@example.org"]
    for command in ("init", "commit --allow-empty -m first", "tag -a mine -m mine"):
        subprocess.run([*git, *command.split()], check=True, capture_output=True)
    for root, expected in ((".venv/site-packages", omni.__version__), (".", "mine")):
        folder = tmp_path / root / "omni" / "runtime"
        folder.mkdir(parents=True)
        monkeypatch.setattr(provenance, "__file__", str(folder / "provenance.py"))
        assert code_revision() == expected

"""The cells of the quickstart notebook that run in the kernel of a host, which has Python 3.13."""

import ast
import json
import re
from pathlib import Path

import pytest

NOTEBOOK = json.loads((Path(__file__).parents[1] / "docs/quickstart.ipynb").read_bytes())
CELLS = {
    cell["id"]: "".join(cell["source"]) for cell in NOTEBOOK["cells"] if cell["cell_type"] == "code"
}


def test_the_host_needs_neither_omni_nor_a_newer_python():
    on_host = [code for code in CELLS.values() if not code.startswith("%%omni\n")]
    assert CELLS["install"] in on_host and CELLS["optimize"] not in on_host
    for code in on_host:
        ast.parse(re.sub("(?m)^%.*", "", code), feature_version=(3, 13))
        assert not re.search(r"(import|from) (omni|torch|cv2)\b", code)


@pytest.mark.parametrize(
    ("status", "answer", "expected"),
    [
        (0, "580.82.07, 7.5", False),
        (0, "580.82.07, 6.0", True),
        (0, "550.54.15, 8.0", True),
        (6, "No devices were found", False),
    ],
)
def test_only_an_older_gpu_or_driver_gets_cuda_12(monkeypatch, status, answer, expected):
    names = {}
    exec(CELLS["install"].partition("\nif any(")[0], names)
    monkeypatch.setattr("shutil.which", lambda program: program)
    monkeypatch.setattr("subprocess.getstatusoutput", lambda command: (status, answer))
    assert names["needs_cuda_12"]() == expected


@pytest.mark.slow
def test_an_error_or_the_end_of_the_second_kernel_stops_the_cell(tmp_path):
    nbformat = pytest.importorskip("nbformat", reason="needs nbformat and nbclient")
    nbclient = pytest.importorskip("nbclient", reason="needs nbformat and nbclient")
    failures = "x = 7; 1 / 0", "print(x)", "import os; os._exit(1)"
    codes = [CELLS["install"], CELLS["kernel"], CELLS["kernel"]]
    codes += [f"%%omni\n{code}" for code in failures]
    notebook = nbformat.v4.new_notebook(cells=list(map(nbformat.v4.new_code_cell, codes)))
    resources = {"metadata": {"path": tmp_path}}
    nbclient.NotebookClient(notebook, timeout=120, allow_errors=True, resources=resources).execute()
    divided, printed, ended = (cell.outputs[-1] for cell in notebook.cells[-3:])
    assert "ZeroDivisionError" in divided.evalue and printed.text == "7\n"
    assert "kernel has ended" in ended.evalue
    assert not any(cell.outputs for cell in notebook.cells[:3])

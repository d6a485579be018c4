"""The benchmark cases, at least one for every command.

A case runs in an empty folder, with a fresh copy of the clip's fitted run if it names `run`. Its
texts can use these placeholders, which depend on the size:

- `{video}`, `{truth}`, `{masks}`, `{paint}`, `{queries}`, `{tracks}`: files of `inputs`.
- `{click}`: a point T,Y,X on an object.
- `{stride}`: a grid spacing, which gives ten times the points at the large size.
"""

from dataclasses import dataclass
from typing import Literal

__all__ = ["CASES", "MAIN_CASE", "Case"]


@dataclass(frozen=True)
class Case:
    """One use of omni.

    Attributes:
        name: Name in the tables.
        command: Arguments of `omni`; empty for a function without a command.
        python: Statements that do the same, with the names of `functions.IMPORTS`; empty for a
            command without a public function.
        grows: What the large input has ten times of. None is timed only once.
        setup: Arguments of an untimed `omni` command that precedes the timed one.
        removes: Files of the run that are deleted beforehand.
        page: For a server, the page after whose delivery it is stopped.
        exit_code: The expected exit code.
    """

    name: str
    command: str = ""
    python: str = ""
    grows: Literal["frames", "points"] | None = "frames"
    setup: str = ""
    removes: tuple[str, ...] = ()
    page: str = ""
    exit_code: int = 0


MAIN_CASE = Case(
    "optimize",
    "optimize {video} -o new --config cpu --dense --no-previews",
    "omni.optimize('{video}', 'new', config='cpu', dense=True, previews=False)",
)
"""The main job. Its result is the run of the other cases."""

_NAMES = "edit run --name 0,20,20:a --name 0,40,60:b --name 0,60,30:c"

CASES = (
    Case("help", "--help", grows=None),
    Case("help of a command", "optimize --help", grows=None),
    Case("invalid value", "export gone -o out.csv --grid many", grows=None, exit_code=2),
    Case("invalid setting", "optimize {video} --set seed=many", grows=None, exit_code=2),
    Case("missing file", "inpaint gone.mp4 --label 1 -o out.mp4", grows=None, exit_code=2),
    Case("config", "config --config cpu", "omni.load_config('cpu')", grows=None),
    Case("weights", "weights", grows=None),
    Case("doctor", "doctor run"),
    MAIN_CASE,
    # The draft preset keeps these short. The main job covers the networks.
    Case(
        "track",
        "track {video} -o new --config draft",
        "omni.track('{video}', 'new', config='draft')",
    ),
    Case(
        "preprocess",
        "preprocess {video} -o new --config draft",
        "preprocess_video('{video}', 'new', config='draft')",
    ),
    Case("fit", "fit run", "omni.fit('run')", removes=("checkpoint.safetensors", "windows")),
    Case("batch", "batch {video} -o new --command track --config draft --no-previews"),
    Case("batch status", "batch status new", grows=None, setup="batch run -o new --command track"),
    Case("view", "view run --port 0 --no-browser", page="tracks?run=run"),
    Case("board", "board run --port 0", page="data/runs"),
    Case("visualize", "visualize run -o out.mp4", "omni.visualize('run', 'out.mp4')"),
    Case(
        "edit",
        "edit run --pin 0,20,20:1,21,21",
        "EditLog(Path('run')).add(Edit('pin', (0, 20, 20), 1, x=21, y=21))",
    ),
    Case(
        "edit history",
        "edit run --history",
        "EditLog(Path('run')).history",
        grows=None,
        setup=_NAMES,
    ),
    Case("export", "export run -o out.csv", "omni.export('run', 'out.csv')"),
    Case(
        "export points",
        "export run -o out.npz --queries {queries}",
        "omni.export('run', 'out.npz', queries='{queries}')",
        grows="points",
    ),
    Case(
        "export dense",
        "export run -o out.npz --dense",
        "omni.export('run', 'out.npz', dense=True)",
    ),
    Case(
        "export dense grid",
        "export run -o out.npz --dense --grid 4",
        "omni.export('run', 'out.npz', dense=True, grid=4)",
    ),
    # This format holds all pairs of frames, so its size grows with the square of their number.
    Case(
        "export shape of motion",
        "export run -o out --format shape_of_motion --dense --every 1 --grid {stride}",
        "omni.export('run', 'out', format='shape_of_motion', dense=True, every=1, grid={stride})",
        grows="points",
    ),
    Case(
        "export maps",
        "export run -o out.####.exr --map stmap",
        "omni.export_maps('run', 'out.####.exr', 'stmap')",
    ),
    Case("query", python="omni.load('run').tracks([[{click}]])"),
    Case(
        "convert",
        "convert {tracks} -o out.csv",
        "omni.Tracks.load('{tracks}').save('out.csv')",
    ),
    Case("layers", "layers run --masks {masks} -o out", "layers('run', 'out', masks='{masks}')"),
    Case("segment", "segment run -o out", "segment('run', 'out')"),
    Case(
        "propagate",
        "propagate run --object {click} -o out",
        "propagate('run', 'out', objects=['{click}'])",
    ),
    Case(
        "paint",
        "paint run --image {paint} -o out.mp4",
        "paint('run', 'out.mp4', image='{paint}')",
    ),
    Case(
        "inpaint",
        "inpaint run --masks {masks} --label 1 -o out.mp4",
        "inpaint('run', 'out.mp4', masks='{masks}', label=1)",
    ),
    Case("stabilize", "stabilize run -o out.mp4", "stabilize('run', 'out.mp4')"),
    Case("points", "points save run -o out.json", "save_points('run', 'out.json')", setup=_NAMES),
    Case(
        "measure",
        "measure run --points {click} -o out.csv",
        "measure('run', 'out.csv', points=['{click}'])",
    ),
    Case(
        "measure strain",
        "measure run --strain -o out.npz",
        "measure('run', 'out.npz', strain=True)",
    ),
    Case(
        "evaluate",
        "evaluate {tracks} {truth}",
        "evaluate(omni.Tracks.load('{tracks}'), load_truth('{truth}'), 'given')",
    ),
    Case(
        "baseline",
        "baseline run -o out.npz",
        "run = omni.load('run'); "
        "predict_baseline(open_full_flow(run), run.queries(), 'mft').save('out.npz')",
    ),
    Case(
        "benchmark",
        "benchmark {truth} -o new --config draft --methods mft --modes first",
        "run_benchmark([Path('{truth}')], Path('new'), config='draft', methods=['mft'], "
        "modes=['first'])",
    ),
)

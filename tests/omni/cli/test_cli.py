"""Help texts, their examples, and the parsing and validation of options."""

import contextlib
import functools
import io
import shlex
import shutil
import sys

import pytest
from commands import run_cli

from omni.cli import main
from omni.cli.commands import find_command_groups, find_commands
from omni.cli.help import list_examples
from omni.cli.signatures import list_options
from omni.options import ClusterOptions

COMMANDS = find_commands()
TRACKING_COMMANDS = ("optimize", "track", "export", "baseline")


@pytest.fixture(scope="module")
def help_texts():
    """Return the output of `omni COMMAND --help` for each command."""
    texts = {}
    for name in COMMANDS:
        with contextlib.redirect_stdout(io.StringIO()) as text, pytest.raises(SystemExit):
            main([name, "--help"])
        texts[name] = text.getvalue()
    return texts


@pytest.fixture
def record_calls(monkeypatch):
    """Return a function that replaces a command by a stub, and gives the options of its calls."""

    def replace(name):
        calls = []
        stub = functools.wraps(COMMANDS[name])(lambda *_, **options: calls.append(options))
        monkeypatch.setattr(sys.modules["omni.cli.main"], "find_commands", lambda: {name: stub})
        return calls

    return replace


def test_help_shows_no_python_literals(help_texts):
    for name, text in help_texts.items():
        for word in ("None", "default: '')", "default: )", "{[", "[]"):
            assert word not in text, (name, word)


def test_help_shows_groups_of_options_apart(help_texts):
    for name in ("optimize", "fit", "batch", "benchmark"):
        assert "--partition NAME" in help_texts[name].partition("cluster options")[2]
    parts = ["--points", "dense options", "--all-arrays", "matches options", "cluster options"]
    assert sorted(parts, key=help_texts["optimize"].index) == parts


@pytest.mark.parametrize("name", COMMANDS)
def test_help_describes_every_option_and_its_examples_parse(name, help_texts, record_calls):
    command, calls = COMMANDS[name], record_calls(name)
    for key, option in list_options(command).items():
        assert option.help, f"describe {key} in the Args section of the docstring"
    examples = list_examples(command)
    for example in examples:
        assert f"\n  {example}\n" in help_texts[name] and example.startswith(f"omni {name}")
        main(shlex.split(example)[1:])
    assert len(calls) == len(examples) > 0


def test_overview_lists_commands_by_group(capsys):
    assert run_cli("--help") == 0
    text = capsys.readouterr().out
    assert max(map(len, text.splitlines())) <= 80
    for title, commands in find_command_groups().items():
        lines = text.split(f"\n{title}:\n")[1].split("\n\n")[0].splitlines()
        assert [line.split()[0] for line in lines] == [command.__name__ for command in commands]


def test_unknown_command_suggests_a_similar_one(capsys):
    assert run_cli("tracks") == 2
    assert "did you mean `omni track`?" in capsys.readouterr().err


def test_a_command_replaces_the_help_of_a_shared_option(help_texts):
    assert "cluster jobs" in list_options(COMMANDS["fit"])["jobs"].help
    assert "videos" in list_options(COMMANDS["batch"])["jobs"].help
    assert "RUN Run folder, or a folder" in " ".join(help_texts["view"].split())


def test_shared_options_have_the_same_form(help_texts):
    for name in TRACKING_COMMANDS:
        assert "--queries PATH" in help_texts[name] and "--points T,Y,X" in help_texts[name], name
    for name, text in help_texts.items():
        assert "--label" not in text or "--label N" in text, name
        assert "--frame " not in text or "--frame N" in text, name


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("track v --points a b -o r --points c", {"points": tuple("abc")}),
        ("track --points=a v --points=b", {"points": ("a", "b")}),
        ("track --set a=1 v --set b=2", {"overrides": ("a=1", "b=2")}),
        ("track --config cpu v --config cpu", {"config": "cpu"}),
        ("fit r --jobs 2 --time 9m --jobs=2", {"cluster": ClusterOptions(jobs=2, time="9m")}),
        ("export r --times -1 2 -o t --times 3", {"times": (-1, 2, 3)}),
        ("measure r -o t --angle a --names n --angle b", {"angle": ("a", "b"), "names": ("n",)}),
        ("benchmark d --methods mft --methods chain", {"methods": ("mft", "chain")}),
        ("export r -o=t --points -1,2,3 --max_sigma 2", {"points": ("-1,2,3",), "max_sigma": 2}),
        ("optimize --no-dense --previews -- -v", {"dense": False, "previews": True}),
        ("convert t --size 3 4 -o c", {"size": (3, 4)}),
        ("edit r --reject a --reject b", {"reject": ("a", "b")}),
    ],
)
def test_repeated_list_options_accumulate(record_calls, line, expected):
    calls = record_calls(line.split()[0])
    main(line.split())
    (received,) = calls
    assert {name: received[name] for name in expected} == expected


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("export run -o a.csv --out b.csv", "--out cannot be repeated"),
        ("export run -o a.csv --max-sigma 1 --max_sigma=2", "--max-sigma cannot be repeated"),
        ("export run -o a.csv --edits --no-edits", "--edits and --no-edits cannot be combined"),
        ("config --config cpu --config draft", "--config cannot be repeated"),
        ("export run -o a.csv --points", "--points: expected at least one"),
        ("export run -o a.csv --max-sigm 1", "did you mean `--max-sigma`?"),
        ("export run other -o a.csv", "unexpected argument 'other'"),
        ("export run", "required: -o/--out"),
        ("export run -o a.csv --grid 1.5", "invalid --grid '1.5': give an integer"),
        ("convert a.npz -o a.csv --size 1", "--size: expected 2"),
        ("points keep run", "choose from find, save, label"),
        ("export run -o a.#.exr --map stmap --no-edits", "leave out --no-edits"),
        ("export run -o a.#.exr --map stmap --times 0 --stabilize", "--times, --stabilize"),
        ("export run -o a.####.exr --map stmap --v-down", "leave out --v-down"),
        ("export run -o a.####.exr --map stmap --grid 0", "stride is 0"),
        ("export run -o a.####.exr --map motion --reference 0", "leave out --reference"),
        ("export run -o a.csv --reference 0", "leave out --reference"),
        ("export run -o a.csv --points 0,1,1 --label 1 --frame 0", "--frame, --label"),
        ("export run -o a.csv --exact", "leave out --exact"),
        ("export run -o a.csv --fps 0", "invalid --fps"),
        ("export run -o a.csv --points 0,1,1 0,2,2 --names a a", "unique"),
        ("measure run -o a.csv --points 0,1,1 --step 8 --window 40", "leave out --step, --window"),
        ("points save run --count 20", "leave out --count"),
        ("visualize run --color track --trail 12", "leave out --color, --trail"),
        ("batch status run --jobs 0 --keep all", "leave out --jobs, --keep"),
        ("visualize run --color speed --trail 0", "leave out --color, --trail"),
        ("edit run --name 0,20,20", "has no name"),
        ("edit run --name 0,20,20:" + "n" * 101, "at most 100 characters"),
        ("edit run --reject 0,20,20:nose", "invalid points"),
        ("edit run --pin 0,20,20:1.5,20,20", "between two frames"),
        ("edit run --undo --redo", "leave out --redo"),
        ("edit missing --history", "not a run folder"),
        ("points save run --like other --count 3", "leave out --like, --count"),
        ("track v.mp4 --frames 1-3 --set data.frames=2-4", "leave out --frames"),
        ("config --config draft --set flow.updates=3", "no effect with flow.provider=search"),
        ("fit run --jobs 2 --time 9m", "leave out --jobs, --time"),
        ("layers run -o a --static-mask --track-mask", "--static-mask and --track-mask"),
        ("benchmark clips --address auto", "leave out --address"),
        ("paint run -o a.mp4 --frame 0", "leave out --frame"),
        ("stabilize run -o a.csv --points 0,1,1 --label 1", "leave out --label"),
        ("propagate run -o labels --unknown 256", "from 0 to 255"),
        ("visualize run -o a.mp4 --trail -1", "invalid --trail"),
        ("weights list nothing", "unknown network"),
    ],
)
def test_inapplicable_options_are_rejected_before_anything_is_written(
    small_store, tmp_path, monkeypatch, capsys, line, message
):
    shutil.copytree(small_store.run, tmp_path / "run")
    monkeypatch.chdir(tmp_path)
    before = set(tmp_path.rglob("*"))
    with pytest.raises(SystemExit, match="2"):
        main(line.split())
    assert message in capsys.readouterr().err
    assert set(tmp_path.rglob("*")) == before


def test_undo_and_redo_name_their_change(small_store, tmp_path, capsys):
    run = str(shutil.copytree(small_store.run, tmp_path / "run"))
    main(["edit", run, "--name", "0,20,20:nose"])
    main(["edit", run, "--pin", "0,20,20:1,21,22", "--reject", "0,10,10"])
    for option, expected in (
        ("--undo", "undone: pin 0,20,20 at 1,21,22, reject 0,10,10"),
        ("--undo", "undone: name 0,20,20 nose"),
        ("--undo", "there is nothing to undo"),
        ("--redo", "redone: name 0,20,20 nose"),
        ("--redo", "redone: pin 0,20,20 at 1,21,22, reject 0,10,10"),
        ("--redo", "there is nothing to redo"),
    ):
        capsys.readouterr()
        main(["edit", run, option])
        assert expected in capsys.readouterr().out.splitlines()

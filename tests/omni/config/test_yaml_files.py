"""Settings files as people write them, and those that would exhaust the machine."""

import pytest

from omni.config import Term, load_config
from omni.errors import OmniError


@pytest.fixture
def load(tmp_path):
    def load_text(text, encoding="utf-8"):
        (tmp_path / "my.yaml").write_bytes(text.encode(encoding))
        return load_config(tmp_path / "my.yaml")

    return load_text


def test_dotted_and_nested_keys_combine(load):
    text = "flow.workers: 1\nflow: {provider: search}\ndata.resolution: 144\nloss: {flow.end: 0.5}"
    settings = ["flow.workers=1", "flow.provider=search", "data.resolution=144"]
    assert load(text) == load_config("", [*settings, "loss.flow.end=0.5"])
    with pytest.raises(OmniError, match=r"data.resolutoin \(nearest valid key: data.resolution"):
        load("data.resolutoin: 144")


@pytest.mark.parametrize(
    ("first", "second", "key"),
    [
        ("flow: {provider: search}", "flow: {workers: 1}", "flow"),
        ("threads: 1", "'threads': 1", "threads"),
        ("flow: {workers: 1}", "flow.workers: 2", "flow.workers"),
        ("flow.workers: 2", "flow: {workers: 1}", "flow.workers"),
        ("loss.flow.end: 0.5", "loss.flow: 2", "loss.flow"),  # the number would reset `end`
        ("loss.flow: 2", "loss.flow.end: 0.5", "loss.flow"),
    ],
)
def test_a_repeated_key_is_refused_with_both_lines(load, first, second, key):
    with pytest.raises(OmniError, match=f"line 3: '{key}' is already set in line 1"):
        load(f"{first}\nseed: 1\n{second}\n")


def test_an_override_may_not_repeat_a_key_within_its_value():
    with pytest.raises(OmniError, match="'steps' is already set"):
        load_config("", ["optim={steps: 1, steps: 2}"])


def test_a_mapping_may_replace_the_keys_that_it_merges(load):
    loss = load("loss:\n  flow: &a {weight: 2, end: 0.5}\n  photometric: {<<: *a, weight: 3}").loss
    assert loss.flow == Term(2, end=0.5)
    assert (loss.photometric.weight, loss.photometric.end) == (3, 0.5)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
def test_encodings_of_editors_are_read(load, encoding):
    assert load("flow:\r\n  weights: tête.pth\r\n", encoding).flow.weights == "tête.pth"


def multiply(first, level):
    rows = (
        f"a{k}: &a{k} " + level.replace("*", ",".join([f"*a{k - 1}"] * 9)) for k in range(1, 12)
    )
    return "\n".join([f"a0: &a0 {first}", *rows])


REFUSED = {
    "merge keys": (multiply("{x: 1}", "{<<: [*]}"), "limit of 50,000 values"),
    "aliases": (multiply("[x]", "[*]"), "limit of 50,000 values"),
    "cycle": ("flow: &a {b: *a}", "limit of 50,000 values"),
    "nesting": ("seed: " + "[" * 20_000, "limit of 20 levels"),
    "dots": ("a." * 30 + "a: 1", "limit of 20 levels"),
    "size": ("#" * 300_000, "limit of 262,144 bytes"),
    "digits": ("seed: 0x" + "f" * 5000, "limit of 100 digits"),
    "overflow": ("seed: 1" + ":1" * 500 + ".0", "cannot be read as YAML"),
    "tab": ("flow:\n\tworkers: 1", "line 2.*replace the tabs"),
    "no-break space": ("seed:\xa01\nthreads: 1", "replace the no-break spaces"),
    "list as key": ("[a]: 1", "line 1: a key is a list"),
    "wrong tag": ("seed: !!bool x", "cannot be read as YAML"),
    "object": ("seed: !!python/name:os.getcwd", "line 1: could not determine"),
}


@pytest.mark.parametrize("case", REFUSED)
def test_invalid_and_oversized_files_are_refused(load, case):
    text, message = REFUSED[case]
    with pytest.raises(OmniError, match=message):
        load(text)

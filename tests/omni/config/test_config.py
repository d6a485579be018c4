import dataclasses

import pytest
import yaml

from omni.config import Config, Term, load_config, presets, to_yaml
from omni.config.merging import to_dict
from omni.errors import OmniError
from omni.runtime.hashing import digest


def test_yaml_round_trip(tmp_path):
    changes = ["optim.lr_volume=1e-5", "loss.flow.end=0.5", "flow.pairs=exhaustive", "seed=7"]
    config = load_config("cpu", changes)
    path = tmp_path / "config.yaml"
    path.write_text(to_yaml(config))
    assert load_config(str(path)) == config != Config()


def test_only_default_preset_equals_defaults():
    assert [name for name in presets() if load_config(name) == Config()] == ["default"]


def test_cpu_preset_keeps_the_model_and_the_losses():
    cpu, default = load_config("cpu"), load_config("default")
    assert (cpu.model, cpu.loss, cpu.objects) == (default.model, default.loss, default.objects)
    assert cpu.data.resolution == 256


def test_load_without_arguments_returns_defaults():
    assert load_config() == Config()


@pytest.mark.parametrize(
    "wrong, nearest",
    [
        ("optim.step=3", "optim.steps"),
        ("sampling.minning=1", "sampling.mining"),
        ("los.flow=1", "loss"),
        ("hidden=3", "model.hidden"),
        ("loss.flow.wieght=1", "loss.flow.weight"),
    ],
)
def test_unknown_key_suggests_nearest_key(wrong, nearest):
    with pytest.raises(OmniError, match=f"key: {nearest}\\)"):
        load_config("", [wrong])


@pytest.mark.parametrize(
    "override, read, value",
    [
        ("optim.lr_volume=3e-5", lambda c: c.optim.lr_volume, 3e-5),  # PyYAML reads text
        ("optim.lr_volume=2", lambda c: c.optim.lr_volume, 2.0),
        ("optim.steps=1e4", lambda c: c.optim.steps, 10000),
        ("optim.steps=500.0", lambda c: c.optim.steps, 500),
        ("descriptors.provider=null", lambda c: c.descriptors.provider, "none"),
        ("data.frames=2:10", lambda c: c.data.frames, "2:10"),  # PyYAML reads 130
        ("data.frames='2-10'", lambda c: c.data.frames, "2-10"),
        ("data.region=", lambda c: c.data.region, ""),
        ("flow.weights=[old] run #2/a.pth", lambda c: c.flow.weights, "[old] run #2/a.pth"),
        ("loss.photometric=2", lambda c: c.loss.photometric, Term(2.0)),
        ("loss.photometric.begin=0.5", lambda c: c.loss.photometric, Term(100.0, 0.5)),
    ],
)
def test_values_are_coerced_by_field_type(override, read, value):
    result = read(load_config("", [override]))
    assert result == value and type(result) is type(value)


@pytest.mark.parametrize(
    "override",
    [
        "optim.steps=1.5",
        "optim.steps=true",
        "optim.steps=.inf",
        "optim.steps=.nan",
        "optim.lr_volume=.nan",
        "optim.lr_volume=fast",
        "optim.lr_volume=true",
        "optim.lr_volume=[0.9]",
        "flow.chain=1",
        "flow.pairs=farneback",
        "flow={weights: 3}",
        "model=3",
        "model=[1]",
        "loss.flow=[1, 2]",
        "optim.steps",
        "optim.steps=[",
    ],
)
def test_wrong_type_is_rejected(override):
    with pytest.raises(OmniError):
        load_config("", [override])


@pytest.mark.parametrize("text", ["- a\n- b", "a: [", "5", "\x00", "1: 2"])
def test_malformed_file_gives_one_line_error(tmp_path, text):
    path = tmp_path / "bad.yaml"
    path.write_text(text)
    with pytest.raises(OmniError) as caught:
        load_config(str(path))
    assert "bad.yaml" in str(caught.value) and "\n" not in str(caught.value)


def test_missing_file_error_lists_presets():
    with pytest.raises(OmniError, match="nor a preset .*cpu, default"):
        load_config("nothing.yaml")


def test_later_overrides_take_precedence(tmp_path):
    path = tmp_path / "mine.yaml"
    path.write_text("optim: {steps: 5, lr_volume: 3}")
    config = load_config(str(path), ["optim.steps=6", "optim.steps=7"])
    assert (config.optim.steps, config.optim.lr_volume) == (7, 3.0)
    assert load_config(config, ["optim.lr_volume=4"]).optim.steps == 7


def test_to_dict_matches_yaml_and_determines_digest():
    config = Config()
    assert yaml.safe_load(to_yaml(config)) == to_dict(config)
    other = dataclasses.replace(config, seed=1)
    assert digest(to_dict(config)) == digest(to_dict(Config())) != digest(to_dict(other))


def test_override_can_correct_out_of_range_file_value(tmp_path):
    path = tmp_path / "config.yaml"
    path.write_text("optim: {steps: 0}\n")
    with pytest.raises(OmniError, match="config.yaml: optim.steps .* 1"):
        load_config(str(path))
    assert load_config(str(path), ["optim.steps=5"]).optim.steps == 5


@pytest.mark.parametrize(
    ("override", "message"),
    [("flow.pairs=sparse", "flow.chain requires"), ("descriptors.provider=none", "DINOv2")],
)
def test_contradictory_settings_are_rejected(override, message):
    with pytest.raises(OmniError, match=message):
        load_config("omnimotion", [override])


def test_replace_validates_values():
    with pytest.raises(OmniError, match=r"^optim.steps .*integer.* 1\.5"):
        dataclasses.replace(Config().optim, steps=1.5)


def test_omitted_settings_keep_defaults(tmp_path):
    model = to_dict(Config())["model"]
    del model["hidden"]
    (tmp_path / "config.yaml").write_text(yaml.safe_dump({"model": model}))
    config = load_config(
        str(tmp_path / "config.yaml"), ["optim.patience=0", "sampling.flow_rays=9"]
    )
    assert (config.model.hidden, config.optim.patience, config.sampling.flow_rays) == (64, 0, 9)


def test_a_rate_may_be_a_fraction():
    assert load_config("cpu", ["data.fps=1/3600"]).data.fps == 1 / 3600
    for text in "1/0", "1/", "1/2/3":
        with pytest.raises(OmniError, match="finite number"):
            load_config("cpu", [f"data.fps={text}"])

"""Run settings: the schema, presets, YAML files and `--set` overrides."""

from omni.config.description import describe
from omni.config.loading import load_config, parse_config, preset_for, presets, to_yaml
from omni.config.schema import (
    ColorSpace,
    Config,
    DataConfig,
    DescriptorConfig,
    FlowConfig,
    LossConfig,
    ModelConfig,
    ObjectConfig,
    OptimConfig,
    OutputConfig,
    SamplingConfig,
    Term,
    TrackingConfig,
    TrackSource,
)

__all__ = [
    "ColorSpace",
    "Config",
    "DataConfig",
    "DescriptorConfig",
    "FlowConfig",
    "LossConfig",
    "ModelConfig",
    "ObjectConfig",
    "OptimConfig",
    "OutputConfig",
    "SamplingConfig",
    "Term",
    "TrackSource",
    "TrackingConfig",
    "describe",
    "load_config",
    "parse_config",
    "preset_for",
    "presets",
    "to_yaml",
]

"""Presets: YAML files that override the defaults of `omni.config`."""

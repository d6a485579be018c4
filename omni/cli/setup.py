"""Commands that inspect the settings and the pretrained weights."""

from typing import Annotated, Literal

from omni.errors import OmniError
from omni.options import PRESETS_HELP, Arg, ConfigSource, Overrides

__all__ = ["config", "weights"]

CONFIG_HELP = f"Preset or YAML file to show (default: the built-in values). {PRESETS_HELP}"
"""Help text of `--config`."""


def weights(
    action: Literal["list", "get"] = "list",
    networks: Annotated[tuple[str, ...], Arg(metavar="[NETWORK ...]")] = (),
    /,
) -> None:
    """List pretrained weights, or download them for offline use.

    Args:
        action: Use list to show the weights and their locations, or get to download them.
        networks: Names of the networks, as shown by `omni weights`. get requires at least one name;
            list shows all networks by default.

    Examples:
        omni weights
        omni weights get dinov2 resnet18 sam2
    """
    from omni.preprocess.pretrained.weights import (
        PUBLISHED,
        cached_weights,
        find_code,
        find_weights,
    )

    if unknown := [name for name in networks if name not in PUBLISHED]:
        raise OmniError(f"unknown network {unknown[0]!r}: choose from {', '.join(PUBLISHED)}")
    if action == "get":
        if not networks:
            raise OmniError(f"name one or more networks to download: {', '.join(PUBLISHED)}")
        for name in networks:
            print(find_weights(name).path)
            if code := find_code(name):
                print(code)
        return
    for name in networks or PUBLISHED:
        published = PUBLISHED[name]
        cached = cached_weights(name)
        files = [(published.source, cached.path if cached else None)]
        if published.code:
            files.append((published.code, published.code.find()))
        print(f"{name:<13}{published.purpose}; {published.size_mb} MB; {published.license}")
        for source, path in files:
            print(f"{'':<13}{source.url} (SHA-256 {source.digest:.8}...)")
            print(f"{'':<13}{path or 'not cached: downloaded on first use'}")


def config(
    config: Annotated[ConfigSource, Arg(help=CONFIG_HELP)] = None, overrides: Overrides = ()
) -> None:
    """List all settings with their values and descriptions.

    Args:
        overrides: Override one setting, such as data.resolution=384.

    Examples:
        omni config --config draft
    """
    from omni.config import describe, load_config

    for name, value, description in describe(load_config(config or "", overrides)):
        print(f"{name:<31} {value:<23} {description}")

"""The declaration of a result, from which its key follows.

A *key* is the hash of the keys of a result's inputs, of its settings and of the version of its
code. Every result is stored with its key and a checksum, and is up to date while both match. A
change thus outdates exactly the results that depend on it. File dates play no part.
"""

from collections.abc import Mapping
from dataclasses import KW_ONLY, asdict, dataclass, is_dataclass
from functools import cached_property
from operator import attrgetter

from omni.config import Config
from omni.runtime.hashing import digest

__all__ = ["COMMANDS", "Recipe", "Stage"]

COMMANDS = "preprocess", "track", "fit", "optimize"
"""The commands that run stages."""

_NEUTRAL_SETTINGS = {"checkpoint_seconds", "cuda_graphs", "workers"}
"""Settings that change no result, although the rest of their section does."""


@dataclass(frozen=True, eq=False)
class Recipe:
    """Everything that determines a result, such as a cache or a part that several stages share.

    Attributes:
        name: Name of its files and of its key.
        inputs: Results that it reads.
        settings: Settings that it uses, such as "sampling.num_tracks", or whole sections.
        version: Version of its code. Raise it whenever the same inputs give another result.
        indirect_inputs: Further results that it reads, whose keys stay out of its own. What matters
            of them is an argument of `key`, so that the same values outdate nothing.
        indirect_settings: Settings that reach its key likewise, such as the selected frames.

    Examples:
        >>> recipe = Recipe("brightness", inputs=(Recipe("frames"),), settings=("seed",))
        >>> key = recipe.key({"frames": "a"}, Config())
        >>> key == recipe.key({"frames": "a"}, Config(threads=2))
        True
        >>> key == recipe.key({"frames": "b"}, Config())
        False
    """

    name: str
    inputs: tuple[Recipe, ...] = ()
    settings: tuple[str, ...] = ()
    version: int = 1
    _: KW_ONLY
    indirect_inputs: tuple[Recipe, ...] = ()
    indirect_settings: tuple[str, ...] = ()

    def key(self, keys: Mapping[str, str], config: Config | None, *arguments: object) -> str:
        """Hash everything that determines the result.

        Args:
            keys: Keys of results by name; see `Store.keys`. The key of any other input follows from
                its own declaration.
            config: Settings of the run. It may be None if the recipe uses none.
            *arguments: JSON-serializable inputs from outside the run, such as the queries.
        """
        inputs = [keys[s.name] if s.name in keys else s.key(keys, config) for s in self.inputs]
        settings = [_read_setting(config, name) for name in self.settings]
        return digest(self.name, self.version, inputs, settings, arguments)

    def hash_declarations(self, config: Config, *arguments: object) -> str:
        """Return a hash that changes whenever `key` would, for a run that has stored nothing."""
        recipes = [*self.ancestors, self]
        names = [name for r in recipes for name in (*r.settings, *r.indirect_settings)]
        settings = [_read_setting(config, name) for name in names]
        return digest([(recipe.name, recipe.version) for recipe in recipes], settings, arguments)

    @cached_property
    def ancestors(self) -> tuple[Recipe, ...]:
        """All of its inputs and theirs, each after its own."""
        parents = *self.inputs, *self.indirect_inputs
        return tuple({r: None for parent in parents for r in (*parent.ancestors, parent)})

    def is_keyed_by(self, other: Recipe) -> bool:
        """Return whether its key changes with that of another result."""
        return any(parent is other or parent.is_keyed_by(other) for parent in self.inputs)

    def uses(self, setting: str) -> bool:
        """Return whether it reads a setting, such as "optim.steps", that changes the result."""
        names = *self.settings, *self.indirect_settings
        is_listed = any(f"{setting}.".startswith(f"{name}.") for name in names)
        return is_listed and setting.rpartition(".")[2] not in _NEUTRAL_SETTINGS

    def depends_on(self, setting: str) -> bool:
        """Return whether it or any input of its key `uses` a setting."""
        return self.uses(setting) or any(parent.depends_on(setting) for parent in self.inputs)


@dataclass(frozen=True, eq=False, kw_only=True)
class Stage(Recipe):
    """A recipe that commands complete once its inputs are; see `omni.pipeline.plan`.

    Attributes:
        plan: Name of the function that returns its `omni.pipeline.task.Task`. It is not imported,
            because a run is checked and read without that code.
        title: Name of the progress bar that starts with it. Later stages without one share it.
        only_in: The commands that complete it, unless those are the ones of all its inputs.
        requires: Attributes of the request that must be set for that.
        options: Attributes of the request whose values change the result.
        prepared_after: The inputs that `Task.prepare` reads.
    """

    plan: str
    title: str = ""
    only_in: tuple[str, ...] | None = None
    requires: tuple[str, ...] = ()
    options: tuple[str, ...] = ()
    prepared_after: tuple[Stage, ...] = ()

    @cached_property
    def sources(self) -> list[Stage]:
        """The stages among its `ancestors`."""
        return [recipe for recipe in self.ancestors if isinstance(recipe, Stage)]

    @cached_property
    def commands(self) -> tuple[str, ...]:
        """The commands that complete it."""
        if self.only_in is not None:
            return self.only_in
        parents = [r for r in (*self.inputs, *self.indirect_inputs) if isinstance(r, Stage)]
        return tuple(c for c in COMMANDS if all(c in parent.commands for parent in parents))

    @property
    def is_preprocessing(self) -> bool:
        """Whether `omni preprocess` completes it, which needs the video."""
        return "preprocess" in self.commands


def _read_setting(config: Config | None, name: str) -> object:
    value = attrgetter(name)(config)
    if not is_dataclass(value) or isinstance(value, type):
        return value
    return {key: entry for key, entry in asdict(value).items() if key not in _NEUTRAL_SETTINGS}

"""Parse untrusted YAML within fixed limits, without losing a value to a repeated key."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import yaml

from omni.errors import OmniError, short_reason, short_repr
from omni.runtime.limits import MAX_YAML_BYTES, MAX_YAML_DEPTH, MAX_YAML_DIGITS, MAX_YAML_VALUES
from omni.runtime.text import read_text

__all__ = ["parse_settings", "read_yaml_text"]


def parse_settings(text: str, source: str) -> Any:
    """Parse YAML in which `a.b: 1` stands for `a: {b: 1}`. An empty text gives None.

    Args:
        text: YAML document.
        source: Origin of the text, for error messages.

    Raises:
        OmniError: The text is invalid, exceeds a limit, or sets a key twice.

    >>> parse_settings("{data.stride: 2, data: {resolution: 144}}", "example")
    {'data': {'stride': 2, 'resolution': 144}}
    """
    with _open_loader(text, source) as loader:
        root = loader.get_single_node()
        if not isinstance(root, yaml.MappingNode):
            return None if root is None else loader.construct_document(root)
        tree: dict[str, Any] = {}
        _add_settings(loader, root, (), tree, {})
        return tree


def read_yaml_text(path: Path, key: str) -> str:
    """Return a top-level value of another program's YAML file as it is spelled, or else "".

    Raises:
        OmniError: The file is unreadable or invalid, exceeds a limit, or sets a key twice.
    """
    with _open_loader(read_text(path, MAX_YAML_BYTES), str(path)) as loader:
        root = loader.get_single_node()
    for name, value in root.value if isinstance(root, yaml.MappingNode) else ():
        if name.value == key and isinstance(value, yaml.ScalarNode):
            return "" if value.tag.endswith(":null") else value.value
    return ""


class _Loader(yaml.SafeLoader):
    """A safe loader that checks the limits and the keys before any alias is expanded."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self._depth = 0
        self._num_values = 0
        self._sizes: dict[yaml.Node | None, int] = {}

    def compose_node(self, parent: Any, index: Any) -> Any:
        event = self.peek_event()
        before = self._num_values
        self._depth += 1
        _check_depth(self._depth, event.start_mark)
        node = super().compose_node(parent, index)
        self._depth -= 1
        if isinstance(event, yaml.AliasEvent):
            # A node has no size yet if it contains its own alias, and so is endless.
            self._num_values += self._sizes.get(node, MAX_YAML_VALUES)
        else:
            self._num_values += 1
            self._sizes[node] = self._num_values - before
        if self._num_values > MAX_YAML_VALUES:
            raise _refuse(
                event.start_mark,
                f"with its aliases expanded, the file exceeds the limit of {MAX_YAML_VALUES:,} "
                "values: list only the settings",
            )
        return node

    def construct_object(self, node: Any, deep: bool = False) -> Any:
        # Python cannot print a huge integer, and so could not report it as out of range.
        if node.tag.endswith(":int") and len(node.value) > MAX_YAML_DIGITS:
            problem = f"a number exceeds the limit of {MAX_YAML_DIGITS} digits: correct it"
            raise _refuse(node.start_mark, problem)
        return super().construct_object(node, deep)

    def compose_mapping_node(self, anchor: Any) -> Any:
        node = super().compose_mapping_node(anchor)
        seen: dict[str, yaml.Node] = {}
        for key, _ in node.value:
            if not isinstance(key, yaml.ScalarNode):
                raise _refuse(key.start_mark, "a key is a list or a mapping: write a name")
            if key.value in seen:
                raise _refuse_repetition(key.value, key, seen[key.value])
            seen[key.value] = key
        return node


def _refuse(mark: Any, problem: str) -> yaml.MarkedYAMLError:
    return yaml.MarkedYAMLError(problem=problem, problem_mark=mark)


def _refuse_repetition(name: str, key: yaml.Node, first: yaml.Node) -> yaml.MarkedYAMLError:
    problem = f"{short_repr(name)} is already set in line {first.start_mark.line + 1}"
    return _refuse(key.start_mark, f"{problem}: combine the two, or delete one")


def _check_depth(depth: int, mark: Any) -> None:
    if depth > MAX_YAML_DEPTH:
        raise _refuse(mark, f"the nesting exceeds the limit of {MAX_YAML_DEPTH} levels: flatten it")


@contextmanager
def _open_loader(text: str, source: str) -> Iterator[_Loader]:
    """Yield a loader of the text, and report its errors as an `OmniError` with their line."""
    try:
        yield _Loader(text)
    except yaml.MarkedYAMLError as error:
        problem = ", ".join(filter(None, (error.context, error.problem)))[:300]
        line = error.problem_mark.line if error.problem_mark else 0
        nearby = "".join(text.splitlines()[max(0, line - 1) : line + 1])
        for character, name in (("\t", "tabs"), ("\xa0", "no-break spaces")):
            if character in nearby and type(error) is not yaml.MarkedYAMLError:
                problem += f": replace the {name} with spaces"
        raise OmniError(f"{source}, line {line + 1}: {problem}") from None
    except Exception as error:
        # PyYAML leaks built-in errors of many kinds, as for invalid dates and wrong tags.
        raise OmniError(f"{source} cannot be read as YAML: {short_reason(error)}") from None


def _add_settings(
    loader: _Loader,
    mapping: yaml.MappingNode,
    prefix: tuple[str, ...],
    tree: dict[str, Any],
    owners: dict[tuple[str, ...], tuple[yaml.Node, bool]],
) -> None:
    """Add the values of a mapping at the path `prefix` to the whole file's `tree`.

    `owners` holds the key that first used each path, and whether it made that path a section.
    """
    loader.flatten_mapping(mapping)
    # Merged keys come first, and YAML lets the mapping's own keys replace them.
    for key, value in {key.value: (key, value) for key, value in mapping.value}.values():
        path = (*prefix, *key.value.split("."))
        _check_depth(len(path), key.start_mark)
        section = tree
        for depth, name in enumerate(path, 1):
            is_section = depth < len(path) or isinstance(value, yaml.MappingNode)
            if (owner := owners.get(path[:depth])) and not (is_section and owner[1]):
                raise _refuse_repetition(".".join(path[:depth]), key, owner[0])
            owners.setdefault(path[:depth], (key, is_section))
            if is_section:
                section = section.setdefault(name, {})
            else:
                section[name] = loader.construct_document(value)
        if isinstance(value, yaml.MappingNode):
            _add_settings(loader, value, path, tree, owners)

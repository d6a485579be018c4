"""Corrupt valid seed files according to mutation plans that Hypothesis generates."""

import io
import json
import zipfile

from hypothesis import strategies as st

HOSTILE_BYTES = [
    b"",
    b"\x00" * 8,
    b"\xff" * 8,
    b"\xff\xff\xff\x7f",
    b"\x00\x00\x00\x00\x01\x00\x00\x00",
    b"99999999999",
    b"-1",
    b"1e999",
    b"nan",
    b"../../../escaped",
    b"(4294967296,)",
    b"'|O'",
    b"\x80\x04\x95",
    b"cos\nsystem\n(S'touch escaped'\ntR.",
    b"[" * 3000,
    b"*a",
    b"&a [*a]",
]
HOSTILE_VALUES = [
    *(None, True, -1, 0, 1 << 70, -(10**400), 0.5, 1e308, float("nan"), float("inf")),
    *("", "../../../escaped", "/escaped", "x" * 5000, "\x00\x1b[31m", "9" * 5000, "1e400"),
    *([], {}, [[]], [[1, 2]], {"a": {"b": []}}, [1e9] * 3, "!!python/object:os.system"),
]

edits = st.lists(
    st.tuples(
        st.sampled_from(["overwrite", "insert", "cut", "truncate", "double", "move"]),
        st.integers(0, 1 << 24),
        st.integers(0, 1 << 24),
        st.sampled_from(HOSTILE_BYTES) | st.binary(max_size=8),
    ),
    min_size=1,
    max_size=5,
)
plans = st.tuples(
    st.integers(0, 1 << 10),
    st.sampled_from(["surface", "inside", "values", "keys"]),
    st.integers(0, 1 << 16),
    st.sampled_from(HOSTILE_VALUES),
    edits,
)


def mutate_bytes(data, changes):
    """Apply a list of byte-level edits."""
    for kind, location, length, value in changes:
        offset = location % (len(data) + 1)
        span = length % 64 if length % 2 else length % (len(data) + 1)
        if kind == "overwrite":
            data = data[:offset] + value + data[offset + len(value) :]
        elif kind == "insert":
            data = data[:offset] + value + data[offset:]
        elif kind == "cut":
            data = data[:offset] + data[offset + span :]
        elif kind == "truncate":
            data = data[:offset]
        elif kind == "double" and len(data) < 1 << 20:
            data = data[:offset] + data[offset : offset + span] * 2 + data[offset + span :]
        elif kind == "move":
            data = data[:offset] + data[offset + span :] + data[offset : offset + span]
    return data


def iter_key_paths(tree, prefix=()):
    yield prefix
    if isinstance(tree, dict | list):
        for key, value in tree.items() if isinstance(tree, dict) else enumerate(tree):
            yield from iter_key_paths(value, (*prefix, key))


def replace_value(tree, path, value):
    if not path:
        return value
    copy = dict(tree) if isinstance(tree, dict) else list(tree)
    copy[path[0]] = replace_value(tree[path[0]], path[1:], value)
    return copy


def rename_key(tree, path, key):
    """Copy a tree, renaming the last key of `path` or removing it if it is a list index."""
    if not path:
        return [tree]
    if len(path) > 1:
        return replace_value(tree, path[:1], rename_key(tree[path[0]], path[1:], key))
    copy = dict(tree) if isinstance(tree, dict) else list(tree)
    value = copy.pop(path[0])
    if isinstance(copy, dict):
        copy[key if isinstance(key, str) else repr(key)] = value
    return copy


def mutate_tree(tree, kind, location, value):
    """Replace one key or value of a JSON-like tree."""
    paths = list(iter_key_paths(tree))
    return (rename_key if kind == "keys" else replace_value)(
        tree, paths[location % len(paths)], value
    )


def mutate_file(seeds, plan, repair=lambda data: data):
    """Apply a mutation plan to one of the seed files. `repair` can restore its checksums."""
    seed_index, kind, location, value, changes = plan
    data = seeds[seed_index % len(seeds)]
    if kind in ("values", "keys"):
        try:
            tree = json.loads(data)
        except ValueError:
            kind = "inside"
        else:
            return repair(json.dumps(mutate_tree(tree, kind, location, value)).encode())
    if kind == "inside" and data[:2] == b"PK":
        with zipfile.ZipFile(io.BytesIO(data)) as archive:
            parts = [(member.filename, archive.read(member)) for member in archive.infolist()]
        name, part = parts[location % len(parts)]
        parts[location % len(parts)] = name, mutate_bytes(part, changes)
        out, compression = (
            io.BytesIO(),
            zipfile.ZIP_DEFLATED if seed_index % 5 == 0 else zipfile.ZIP_STORED,
        )
        with zipfile.ZipFile(out, "w", compression) as archive:
            for name, part in parts:
                archive.writestr(name, part)
        return out.getvalue()
    data = mutate_bytes(data, changes)
    return repair(data) if kind == "inside" else data


def flip(path, position):
    """Flip the lowest bit of one byte of a file."""
    content = bytearray(path.read_bytes())
    content[position] ^= 1
    path.write_bytes(content)

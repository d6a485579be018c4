"""Share the name `omni` with NVIDIA's namespace package, which holds `omni.kit` and `omni.isaac`.

Python prefers a regular package to a namespace package, wherever they are on `sys.path`.
"""

import os
import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import Any


class SharedPath(Sequence[str]):
    """A `__path__` of a package's own folders, followed by the portions of the namespace package.

    Unlike `pkgutil.extend_path`, it follows later changes of `sys.path`, which is how extensions
    are loaded, and it never mixes in another installation of this package.
    """

    def __init__(self, name: str, folders: Iterable[str]):
        self._name = name
        self._folders = list(folders)

    def __iter__(self) -> Iterator[str]:
        yield from self._folders
        for entry in (entry for entry in sys.path if isinstance(entry, str)):
            folder = os.path.join(entry, self._name)
            if os.path.isdir(folder) and not os.path.isfile(os.path.join(folder, "__init__.py")):
                yield os.path.abspath(folder)

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def __getitem__(self, index: Any) -> Any:
        return list(self)[index]

    def __repr__(self) -> str:
        return repr(list(self))

    def append(self, folder: str) -> None:
        """Add a folder, as the `__path__` of any package allows."""
        self._folders.append(folder)

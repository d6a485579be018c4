"""Import `preprocess/` and `configs/` of a source checkout as subpackages of `omni`.

The repository keeps both folders next to `omni/`, whereas the wheel nests them inside it.

`scripts/link_packages.py` links them into `omni/` for editors. Imports bypass these links: in a
copied checkout, they may lead to the original checkout, or have become outdated copies.
"""

import sys
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path

_PACKAGE_FOLDER = Path(__file__).parent
_SIBLING_PACKAGES = ("omni.preprocess", "omni.configs")


class _SiblingFinder:  # `importlib.abc`, which has its base class, is slow to import
    def find_spec(self, fullname: str, path: object, target: object = None) -> ModuleSpec | None:
        if fullname not in _SIBLING_PACKAGES:
            return None
        return PathFinder.find_spec(fullname, [str(_PACKAGE_FOLDER.parent)])


def register_sibling_packages() -> None:
    """Make the two sibling folders importable. Does nothing in an installed wheel."""
    # Folders of the same names beside an installed wheel could belong to any other project.
    may_have_links = (_PACKAGE_FOLDER.parent / "scripts" / "link_packages.py").is_file()
    if may_have_links or not (_PACKAGE_FOLDER / "preprocess").is_dir():
        sys.meta_path.insert(0, _SiblingFinder())  # before any other folder named `omni`

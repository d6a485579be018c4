"""Link `preprocess/` and `configs/` into `omni/`, where editors and type checkers look for them.

Git ignores the links, and Python does not import through them: see `omni/_checkout.py`.
"""

import sys
from pathlib import Path

REPO = Path(__file__).resolve().parents[1]
"""Root of the checkout."""

PACKAGES = ("preprocess", "configs")
"""Top-level folders that are imported as subpackages of `omni`."""


def link_package(name: str) -> None:
    """Link a top-level folder into `omni/`, in place of any link that leads elsewhere.

    Raises:
        OSError: A real file or folder is in the way, or the file system has no links.
    """
    link = REPO / "omni" / name
    target = REPO / name
    if link.is_symlink() or link.is_junction():
        if link.exists() and link.samefile(target):
            return
        link.unlink()
    elif link.exists():
        # Some tools copy a link as a folder. It may have been edited since, so it is not deleted.
        raise FileExistsError(f"it is an unused copy: move any changes to {name}/ and delete it")

    try:
        link.symlink_to(Path("..", name), target_is_directory=True)
    except OSError:
        if sys.platform != "win32":
            raise
        import _winapi

        # A junction needs no privilege, but it is absolute and must be renewed after a move.
        _winapi.CreateJunction(str(target), str(link))


def main() -> None:
    """Create the links. A failure is only reported, because omni runs without them."""
    for name in PACKAGES:
        try:
            link_package(name)
        except OSError as error:
            print(f"cannot link omni/{name}, which only editors need ({error})", file=sys.stderr)


if __name__ == "__main__":
    main()

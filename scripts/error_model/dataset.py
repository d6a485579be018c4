"""Keep the examples of each clip in a file, until the source code changes."""

from pathlib import Path

import numpy as np
import torch

import omni
from omni.runtime.files import atomic_path, remove
from omni.runtime.hashing import digest, digest_files
from scripts.error_model.clips import Recipe, build_run
from scripts.error_model.examples import VARIANTS, Examples, collect_examples

__all__ = ["prepare_examples", "read_examples"]

POSITIONS_PER_CLIP = 10_000
"""Number of positions of the default variant that are kept, so that no long clip dominates."""


def prepare_examples(recipe: Recipe, work: Path) -> Path:
    """Return the file of a clip's examples, which is written unless this code has done so."""
    sources = [*Path(omni.__file__).parent.rglob("*.py"), *Path(__file__).parent.glob("*.py")]
    folder = work / recipe.name
    path = folder / f"examples-{digest(digest_files(*sorted(sources)))}.npz"
    if path.exists():
        return path

    torch.set_num_threads(1)
    run = build_run(recipe, folder)
    with np.load(folder / "truth.npz") as truth:
        queries, tracks, visible = truth["queries"], truth["tracks"], truth["visible"]
    rng = np.random.default_rng(recipe.seed)
    parts = []
    for variant, share in VARIANTS.items():
        rows = rng.permutation(len(queries))[: round(share * len(queries))]
        rows = rows[queries[rows, 0].argsort(kind="stable")]
        names, examples = collect_examples(
            run, variant, np.float32(queries[rows]), tracks[rows], visible[rows]
        )
        cells = rng.permutation(np.argwhere(examples.error.isfinite().numpy()))
        parts.append(examples.subset(tuple(cells[: round(share * POSITIONS_PER_CLIP)].T)))

    for outdated in folder.glob("examples-*.npz"):
        remove(outdated)
    with atomic_path(path) as temporary:
        np.savez(temporary, names=names, **vars(Examples.concatenate(parts)))
    return path


def read_examples(path: Path) -> tuple[list[str], Examples]:
    """Return the names of the features and the examples in a file of `prepare_examples`."""
    with np.load(path) as file:
        arrays = dict(file)
    names = arrays.pop("names").tolist()
    return names, Examples(**{name: torch.from_numpy(values) for name, values in arrays.items()})

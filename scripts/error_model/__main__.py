"""Train the error model on generated clips, and replace the weights in the package.

    python -m scripts.error_model

It needs the extra `training` and the pretrained networks, and about an hour of CPU time. The same
command resumes. After a change to the source, it keeps the runs that are up to date, and repeats
only their queries. No evaluation clip is used.
"""

import argparse
import multiprocessing
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

import torch
from tqdm import tqdm

from omni.runtime.cores import count_usable_cores
from omni.tracking.errors.model import WEIGHTS_PATH
from scripts.error_model.clips import RECIPES
from scripts.error_model.dataset import prepare_examples, read_examples
from scripts.error_model.examples import Examples
from scripts.error_model.fitting import Schedule, fit_model


def main() -> None:
    """Prepare the examples of all clips in parallel, and fit the model to them."""
    parser = argparse.ArgumentParser("python -m scripts.error_model", description=__doc__)
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    add = parser.add_argument
    add("--work", type=Path, default=Path("runs/error_model"), help="folder of the cached clips")
    add("--workers", type=int, default=count_usable_cores(), help="number of processes")
    add("--out", type=Path, default=WEIGHTS_PATH, help="file of the weights")
    options = parser.parse_args()

    prepare = partial(prepare_examples, work=options.work)
    # The thread pools of torch do not survive a fork.
    with ProcessPoolExecutor(options.workers, multiprocessing.get_context("spawn")) as pool:
        paths = list(tqdm(pool.map(prepare, RECIPES), "clips", len(RECIPES)))

    torch.set_num_threads(1)
    names, parts = zip(*map(read_examples, paths), strict=True)
    examples = Examples.concatenate(parts)
    fit_model(names[0], examples, Schedule()).save(options.out)
    print(f"{options.out}: {len(names[0])} features, {len(examples):,} positions")


if __name__ == "__main__":
    main()

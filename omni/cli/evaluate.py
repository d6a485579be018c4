"""Commands that score tracks and compute baselines."""

from typing import Annotated

from omni.command import loading_libraries
from omni.evaluation.choices import Baseline, Mode
from omni.options import (
    Arg,
    OptionalOutput,
    OutputFile,
    QueryOptions,
    RunFolder,
    TracksFile,
)

__all__ = ["baseline", "evaluate"]


def evaluate(
    prediction: TracksFile,
    truth: Annotated[str, Arg(metavar="TRUTH")],
    /,
    mode: Mode = "given",
    out: OptionalOutput = None,
) -> None:
    """Score tracks against ground truth with the TAP-Vid metrics.

    Args:
        prediction: Predicted tracks (.npz) from omni, CoTracker, TAPIR or MoSca.
        truth: Ground truth: an .npz file, or one clip of a TAP-Vid pickle as FILE.pkl:CLIP.
        mode: Queries that the prediction was made for: each point's first visible frame (first),
            every fifth frame (strided), or those stored with the ground truth (given).
        out: JSON file to save the scores to.

    Examples:
        omni evaluate tracks.npz truth.npz
        omni evaluate tracks.npz tapvid_davis.pkl:dog --mode first -o scores.json
    """
    import json

    from omni.evaluation.metrics import evaluate as score
    from omni.evaluation.metrics import format_scores
    from omni.evaluation.truth import load_truth
    from omni.io.protection import ProtectedInputs
    from omni.io.tracks.api import Tracks
    from omni.runtime.files import write_atomic

    if out is not None:
        pickle_path = truth.rpartition(":")[0] if ".pkl:" in truth else None
        ProtectedInputs(prediction, truth, pickle_path).check_output(out)
    ground_truth = load_truth(truth)
    scores = score(Tracks.load(prediction, size=ground_truth.size), ground_truth, mode)
    if out is not None:
        write_atomic(out, json.dumps(scores, indent=1).encode())
    print(format_scores(scores))


def baseline(
    run: RunFolder,
    /,
    *,
    out: Annotated[OutputFile, Arg(metavar="FILE.npz")],
    method: Baseline = "mft",
    queries: QueryOptions,
) -> None:
    """Track points with a simple optical flow baseline.

    Uses the optical flow stored in a run, and tracks a grid of points by default.

    Args:
        out: Output file for the tracks.
        method: Baseline: flow straight from the query frame (direct), frame-to-frame flow (chain),
            or the most reliable chain over several frame gaps, as in MFT (mft).

    Examples:
        omni baseline runs/clip -o chain.npz --method chain
    """
    from omni.pipeline import check_inputs, protect_inputs
    from omni.runtime.files import reject_folder

    points = queries.select()
    protect_inputs(out, run, points)
    reject_folder(out)
    check_inputs(run=run, queries=points)
    with loading_libraries():
        from omni.evaluation.baselines import predict_baseline
        from omni.pipeline.full_flow import open_full_flow
        from omni.pipeline.loading import open_preprocessed

    opened = open_preprocessed(run)
    checked = opened.queries(points)
    predict_baseline(open_full_flow(opened), checked, method).save(out)
    print(out)

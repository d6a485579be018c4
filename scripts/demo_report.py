"""Score the demo run and two baselines against the clip's ground truth."""

import argparse
from pathlib import Path

from omni.evaluation.baselines import predict_baseline
from omni.evaluation.metrics import evaluate
from omni.evaluation.truth import load_truth
from omni.pipeline.full_flow import open_full_flow
from omni.pipeline.loading import load


def main() -> None:
    """Print the scores of DEMO/run against DEMO/demo_truth.npz."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("demo", type=Path, help="Output folder of scripts/make_demo.py.")
    folder = parser.parse_args().demo
    run = load(folder / "run")
    truth = load_truth(folder / "demo_truth.npz")
    queries = truth.query_points
    predictions = {
        "omni": run.tracks(queries),
        "Frame-to-frame flow": predict_baseline(open_full_flow(run), queries, "chain"),
        "Multi-gap flow (MFT)": predict_baseline(open_full_flow(run), queries, "mft"),
    }
    print(f"\nAccuracy on {len(queries)} ground-truth tracks:")
    print(f"{'':22}{'AJ':>7}{'delta':>7}{'OA':>7}{'TC':>7}")
    for name, tracks in predictions.items():
        scores = evaluate(tracks, truth, "given")
        percentages = "".join(f"{100 * scores[key]:7.1f}" for key in ("AJ", "delta_avg", "OA"))
        print(f"{name:22}{percentages}{scores['TC']:7.2f}")
    print("AJ: Average Jaccard, delta: position accuracy, OA: occlusion accuracy (all in percent)")
    print("TC: temporal coherence error in pixels (lower is better)")
    seconds = sum(stage["seconds"] for stage in run.report["stages"].values())
    print(f"\nTime         {seconds:.0f} s")
    print(f"Tracks       {run.folder / 'tracks.npz'}")
    print(f"Preview      {run.folder / 'overlay.mp4'}")
    print(f"TensorBoard  .venv/bin/omni board {run.folder}")


if __name__ == "__main__":
    main()

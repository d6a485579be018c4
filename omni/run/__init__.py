"""Runs: a folder opened once, and the stages as functions of it.

May import everything of `omni` but `omni.cli`, and `preprocess` where a stage needs it.
"""

from omni.run.batch import as_json, as_table, outcomes, plan, read_batch
from omni.run.benchmark import run_benchmark
from omni.run.doctor import examine
from omni.run.edits import Change, Edits, parse_edit
from omni.run.engines import Engine, check_engine, run_batch
from omni.run.exports import convert, export, export_maps
from omni.run.folder import Run, load, preprocessed_run, settings_of
from omni.run.following import can_follow, follow_labels
from omni.run.inputs import default_folder
from omni.run.measuring import measure_points, measure_strain, strain_maps
from omni.run.named_points import find_points, label_frames, save_points
from omni.run.painting import inpaint_video, paint_video, propagate_masks, stabilise_video
from omni.run.pictures import draw, explain, visualize
from omni.run.points import object_queries, parse_points
from omni.run.predictions import FITTED_METHODS, METHODS, predict_tracks
from omni.run.protection import ProtectedInputs
from omni.run.resources import Resources
from omni.run.scores import format_results
from omni.run.stages import (
    fit,
    import_matches,
    make_trainer,
    optimize,
    preprocess_video,
    track,
    track_baseline,
)
from omni.run.state import RunStage, Status
from omni.run.summary import quality

__all__ = [
    "FITTED_METHODS",
    "METHODS",
    "Change",
    "Edits",
    "Engine",
    "ProtectedInputs",
    "Resources",
    "Run",
    "RunStage",
    "Status",
    "as_json",
    "as_table",
    "check_engine",
    "can_follow",
    "convert",
    "default_folder",
    "draw",
    "examine",
    "explain",
    "export",
    "export_maps",
    "find_points",
    "fit",
    "follow_labels",
    "format_results",
    "import_matches",
    "inpaint_video",
    "label_frames",
    "load",
    "make_trainer",
    "measure_points",
    "measure_strain",
    "object_queries",
    "optimize",
    "outcomes",
    "paint_video",
    "parse_edit",
    "parse_points",
    "plan",
    "predict_tracks",
    "preprocess_video",
    "preprocessed_run",
    "propagate_masks",
    "quality",
    "read_batch",
    "run_batch",
    "run_benchmark",
    "save_points",
    "settings_of",
    "stabilise_video",
    "strain_maps",
    "track",
    "track_baseline",
    "visualize",
]

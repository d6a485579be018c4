from .edits.corrections import Edit as Edit
from .edits.pin_influence import ControlPoints as ControlPoints
from .edits.predictor import CorrectedPredictor as CorrectedPredictor

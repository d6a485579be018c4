from .edits.corrections import Edit as Edit
from .edits.log import EditLog as EditLog
from .edits.pin_influence import ControlPoints as ControlPoints
from .edits.predictor import CorrectedPredictor as CorrectedPredictor
from .grid import check_label as check_label
from .grid import get_labels as get_labels

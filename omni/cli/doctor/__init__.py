"""`omni doctor`: checks of the machine, of the pipeline and a run folder, and of a GPU."""

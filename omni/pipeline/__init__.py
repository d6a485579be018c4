"""The stages of a run, their state, and the `Run` facade."""

"""Select the best of several track hypotheses for each point and frame.

`selector` runs the others: `nodes` finds the grid nodes whose motion a point may share,
`candidates` gathers and encodes the hypotheses, and `network` scores them. `error_model` is trained
with that network, and predicts the errors that remain.
"""

"""Select the best of several track hypotheses for each point and frame.

`nodes` finds the grid nodes whose motion a point may share, `candidates` gathers the hypotheses,
`features` encodes them, `network` scores them, and `redetection` recovers lost points.
"""

"""Say how wrong each position may be, by one learned model at the end of a query.

evidence       what the steps have found out about a position, as the model's features
appearance     the comparison of its patch with that of its query
model          the network, and its weights
verdict        the reported sigma, and where the model overrules the visibility
distribution   the confidence that follows from both

`python -m scripts.error_model` trains the model again, which any change to a feature requires.
"""

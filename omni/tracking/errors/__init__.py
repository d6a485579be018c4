"""Say whether each position is visible and how wrong it may be, at the end of a query.

patches        the comparison of its patch with that of its query
details        the same in the original frames, for what is too small for the processed ones
rivals         its distances from the other answers that the video allows
parts          the objects that move by themselves, whose motion is one of these
evidence       all that the steps have found out, and the model's features
model          the network, and its weights
verdict        the one decision on visibility and sigma
distribution   the confidence that follows from both

`python -m scripts.error_model` trains the model again, which any change to a feature requires.
"""

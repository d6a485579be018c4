"""The accuracy check behind `make accuracy`, which compares two variants of omni clip by clip.

suites       declares the groups of clips, and the figures that gate a change
clips        generates and assembles the videos with their ground truth
variants     tracks clips with a commit and its settings, in parallel
cache        decides which stages of a run can be kept or shared
measures     scores the tracks of one clip; `tabletop` does so against label maps
comparison   pools the scores of two variants, and judges their difference
report       formats a comparison
command      holds the options and the error handling that `benchmarks.mechanisms` shares
documents    records the figures, and writes the tables of the documents
"""

"""The accuracy check behind `make accuracy`.

clips     generates and assembles the videos with their ground truth
suites    declares the groups of clips, and tracks them with `omni benchmark`
cache     discards the runs that other source code computed, and copies runs for variants
tabletop  scores real clips of a table against their label maps
figures   reduces the scores to figures, and compares them with the recorded ones
tables    formats that comparison, and the tables of the documents
"""

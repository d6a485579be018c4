"""Move points along the stored optical flows.

`graph` moves them along single flows, `chaining` through the whole video, and `chain_tracks` uses
these chains as tracks without any further step.
"""

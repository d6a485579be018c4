"""How reliable flow is, measured without ground truth.

`consistency` checks cycles, `appearance` compares features, `chaining` replaces unreliable flow,
`sigma` calibrates the flow error, and `cuts` finds shot boundaries.
"""

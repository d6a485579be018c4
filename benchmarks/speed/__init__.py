"""Time every command and its Python function, and the main job beside a peer; see docs/speed.md.

    python -m benchmarks.speed commands [NAME ...] [--base CHECKOUT] [--record]
    python -m benchmarks.speed main-job CLIP [--peer COMMAND] [--base CHECKOUT] [--record]

Requires Linux. A child's peak memory is never below that of its parent, so the process that starts
the commands imports no numerical library.
"""

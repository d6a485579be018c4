"""Train the error model of `omni.tracking.errors` on generated clips; see `__main__`."""

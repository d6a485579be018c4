"""Follow small objects."""

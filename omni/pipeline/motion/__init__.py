"""Compute the long tracks and the fit of a store. Both a stage and an open run may need that."""

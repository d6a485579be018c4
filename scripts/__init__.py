"""Development scripts, and the generator of the synthetic clips that they and the tests use."""

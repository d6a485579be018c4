"""Applications of the tracks. Each is a package with its algorithm, its task and its command."""

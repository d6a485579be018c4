"""Code that several applications share. They do not import each other directly."""

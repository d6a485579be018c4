# Default with a GPU: the unchanged defaults of omni/config/schema.py.

# Default with a GPU: the unchanged defaults of omni/config/schema.py.
# More steps or larger batches do not improve accuracy.

from .command import layers as layers

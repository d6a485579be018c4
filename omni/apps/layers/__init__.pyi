from .task import export_layers as export_layers

from .flow.chaining import STRICT as STRICT
from .flow.chaining import chain_flows as chain_flows
from .flow.graph import FlowGraph as FlowGraph

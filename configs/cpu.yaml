# Default without a GPU: a lower processing resolution.
data: {resolution: 256}
flow: {raft_resolution: 256}

# The omnimotion preset with sizes and learning rates for two CPU cores. See docs/method.md.
data: {resolution: 256}
flow:
  provider: raft
  raft: small
  updates: 6
  pairs: exhaustive
  cycle_threshold: 3.0
  appearance_threshold: 0.5
  chain: true
descriptors: {provider: dinov2}
model:
  type: neural
  couplings: 6
  hidden: 48
  layers: 2
  code_dim: 32
  scale_bound: 0.5
  canonical_hidden: 32
  grid_levels: 6
  grid_log2_size: 16
render: {samples: 8}
sampling:
  pairs: 32
  points: 8
  tracks: 0.0
  mining: 0.5
  adjacent: 0.2
  gap_start: 20
  occluded_gap: 2
loss:
  flow: {weight: 1}
  flow_penalty: l1
  flow_difference: {weight: 0.1, end: 0.5}
  photometric: {weight: 10, end: 0.1}
  photometric_penalty: l2
  photometric_difference: {weight: 10, end: 0.1}
  acceleration: {weight: 20}
  distortion: {weight: 2, begin: 0.4, end: 0.6}
  depth_range: {weight: 10}
optim:
  steps: 3000
  lr_mapping: 3.0e-3
  lr_code: 3.0e-3
  lr_canonical: 1.0e-2
  lr_motion: 1.0e-4
  warmup: 50
  eps: 1.0e-8
  betas: [0.9, 0.99]
  evaluate_every: 500
output: {source: field, chunk: 2048}
objects: {provider: none}

# OmniMotion (Wang et al., ICCV 2023) at the paper's size, for a GPU. See docs/method.md.
data: {resolution: 480}
flow:
  provider: raft
  updates: 20
  pairs: exhaustive
  cycle_threshold: 3.0
  appearance_threshold: 0.5
  chain: true
descriptors: {provider: dinov2}
model:
  type: neural
  couplings: 6
  hidden: 256
  layers: 3
  code_dim: 128
  scale_bound: 8.0
  canonical_hidden: 64
  grid_levels: 8
  grid_log2_size: 19
render: {samples: 32}
sampling:
  pairs: 8
  points: 256
  tracks: 0.0
  mining: 0.5
  adjacent: 0.5
  gap_start: 20
  occluded_gap: 2
loss:
  flow: {weight: 1}
  flow_penalty: l1
  flow_difference: {weight: 0.1, end: 0.5}
  photometric: {weight: 10, end: 0.5}
  photometric_penalty: l2
  photometric_difference: {weight: 10, end: 0.5}
  acceleration: {weight: 20}
  distortion: {weight: 10, begin: 0.4, end: 0.6}
  depth_range: {weight: 10}
optim:
  steps: 100000
  lr_mapping: 1.0e-4
  lr_code: 1.0e-3
  lr_canonical: 3.0e-3
  lr_motion: 1.0e-4
  warmup: 50
  eps: 1.0e-8
  betas: [0.9, 0.999]
  evaluate_every: 1000
output: {source: field, render_side: 256}
objects: {provider: none}

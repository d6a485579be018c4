# Closest to OmniMotion (Wang et al., ICCV 2023), for a GPU. See docs/method/presets.md.
data: {resolution: 480}
flow:
  provider: raft
  updates: 20
  key_frame_motion: 0
  pairs: exhaustive
  cycle_threshold: 3.0
  appearance_threshold: 0.5
  chain: true
  fill_flat_regions: false
  zero_static_background: false
descriptors: {provider: dinov2}
model:
  conditioner: mlp
  couplings: 6
  hidden: 256
  layers: 3
  code_dim: 128
  volume: hash
  hash_levels: 8
  hash_log2_size: 19
  hash_hidden: 64
  samples: 8
sampling: {tracker: chains, track_rays: 8, flow_rays: 4, color_rays: 16}
optim:
  warm_start_steps: 4000
  steps: 4000
  lr_warm_start: 1.0e-3
  lr_bijection: 1.0e-4
  lr_volume: 3.0e-3
  evaluate_every: 500
output: {source: field}
objects: {provider: none}

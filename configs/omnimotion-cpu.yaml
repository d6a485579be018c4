# The omnimotion preset for two CPU cores: RAFT-small, and grids instead of MLPs.
# See docs/method/presets.md.
data: {resolution: 256}
flow:
  provider: raft
  raft: small
  updates: 3
  raft_resolution: 256
  key_frame_motion: 0
  pairs: exhaustive
  cycle_threshold: 3.0
  appearance_threshold: 0.5
  chain: true
  fill_flat_regions: false
  zero_static_background: false
descriptors: {provider: dinov2}
sampling: {tracker: chains, flow_rays: 128}
optim: {warm_start_steps: 400, steps: 200}
output: {source: field}
objects: {provider: none}

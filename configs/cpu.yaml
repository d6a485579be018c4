# Default without a GPU: networks only where they are needed, a lower processing resolution, features
# of fewer frames, a shorter fit and a smaller video of it.
effort: auto
data: {resolution: 256}
flow: {raft_resolution: 256}
descriptors: {stride: 4}
sampling: {color_rays: 384}
optim: {warm_start_steps: 60, steps: 60}
output: {render_side: 192}

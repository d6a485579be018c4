# Default without a GPU: a lower processing resolution, features of fewer frames and a shorter fit.
data: {resolution: 256}
flow: {raft_resolution: 256}
descriptors: {stride: 4}
sampling: {color_rays: 384}
optim: {warm_start_steps: 60, steps: 60}

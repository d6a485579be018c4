# For previews, long videos and large batches: less accurate flow in a fraction of the time and a
# third of the disk space.
effort: auto
data: {resolution: 144}
flow: {provider: search, resolution: 256, key_frame_motion: 16}
descriptors: {provider: none}
objects: {provider: none}
sampling: {color_rays: 384}
optim: {warm_start_steps: 100}

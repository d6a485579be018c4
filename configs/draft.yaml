# For a first look, a minute of video or a thousand clips: less exact flow, in a fraction of the time and a third
# of the space.
data: {resolution: 144}
flow: {provider: search, resolution: 256}
descriptors: {provider: none}

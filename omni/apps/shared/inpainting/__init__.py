"""Remove masked objects by rendering what is behind them with pixels of other frames.

`band_alignment` and `flow_alignment` propose where the hidden pixels are in other frames, `mosaic`
weighs the proposals by how well they continue the surroundings, `known_objects` rejects those that
land on another surface than the one whose `hidden_outline` crosses the hole, and `spatial`
synthesizes what no frame shows. `inpainter` combines them for one frame, and `removal` applies it
to the video of a run.
"""

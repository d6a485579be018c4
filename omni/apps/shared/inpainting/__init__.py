"""Remove masked objects by rendering what is behind them with pixels of other frames.

A `mosaic` joins the views of a hole that agree. `known_objects` rejects those that land on another
surface than the one whose `hidden_outline` crosses the hole, and `spatial` synthesizes what no
frame shows. `inpainter` combines them for one frame, and `removal` applies it to a run's video.
"""

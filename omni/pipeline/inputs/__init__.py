"""The inputs of a command, validated before any work starts: video, masks, clicks and grids."""

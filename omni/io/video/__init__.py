"""Decode videos from any supported source, and encode edited videos and previews."""

"""Pretrained networks and the download of their weights."""

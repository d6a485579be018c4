"""Readers and writers of videos, images, masks, tables and tracks."""

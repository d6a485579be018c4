"""Files that are written from a run: exports, previews and the quality summary."""

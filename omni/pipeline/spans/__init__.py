"""Process a long video span by span; `omni.storage.spans` has the layout."""

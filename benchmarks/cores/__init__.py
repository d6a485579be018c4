"""Predict how much faster omni runs on more cores than this machine has."""

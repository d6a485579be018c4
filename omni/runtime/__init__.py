"""Devices, memory, threads, signals, progress and crash-safe file access."""

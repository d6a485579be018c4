"""Kinematics and strain from tracks and images.

Kinematics: pixel tracks -> calibrated plane -> low-pass filter -> speeds, distances, angles and
frequencies with standard errors.

Strain: images and initial correspondences -> digital image correlation -> strain tensors.
"""

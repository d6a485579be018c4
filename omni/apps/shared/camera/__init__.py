"""Estimate the 2D motion of the camera or of a target, as one homography per frame."""

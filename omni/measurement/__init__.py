"""Measurements: lengths, speeds, angles and strain, with their standard errors, from tracks.

pixels -> a plane with a scale -> filtered positions -> speeds, distances, angles, frequencies
pictures, and where their points lie -> displacements to a hundredth of a pixel -> strain
"""

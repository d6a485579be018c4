"""Executors on Ray and Slurm, and `Cluster`, which describes where jobs run."""

# conda env create -f environment.yml && conda activate omni
# docs/installation.md covers tiny-cuda-nn, and machines without a GPU or without libGL.
name: omni
channels: [conda-forge, nodefaults]
dependencies:
  - python =3.14  # the version for which constraints.txt was resolved
  - pip
  - pip:
      - -c constraints.txt
      - -e .

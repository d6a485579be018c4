name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  # Debian has the programs that the tests run, and Slurm needs namespaces of its own.
  linux:
    strategy:
      fail-fast: false
      matrix:
        command: >-
          ${{ fromJSON(contains(fromJSON('["schedule", "workflow_dispatch"]'), github.event_name)
          && '[".ci/run", "make test-all", "make fresh", "make oldest"]' || '[".ci/run"]') }}
    runs-on: ubuntu-latest
    container:
      image: python:3.14-bookworm
      options: --privileged --init --shm-size=2g
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
      - name: Trust the checkout, which belongs to another user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Install the Python of `make readme` and `make fresh`
        run: |
          python -m pip install --quiet uv
          UV_PYTHON_BIN_DIR=/usr/local/bin uv python install 3.15
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - name: Install the libraries of OpenCV
        run: scripts/install_programs.sh libgl1 libglib2.0-0
      - name: Cache pretrained weights
        uses: actions/cache@v4
        with:
          path: ~/.cache/huggingface
          key: weights-${{ runner.os }}-${{ hashFiles('preprocess/pretrained/weights.py') }}
      - run: ${{ matrix.command }}

  desktop:
    strategy:
      fail-fast: false
      matrix:
        os: [macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
          cache: pip
          cache-dependency-path: constraints.txt
      - name: Cache pretrained weights
        uses: actions/cache@v4
        with:
          path: ~/.cache/huggingface
          key: weights-${{ runner.os }}-${{ hashFiles('preprocess/pretrained/weights.py') }}
      - name: Install make
        if: runner.os == 'Windows'
        run: choco install make --no-progress
      - run: make demo test

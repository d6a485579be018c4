name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {os: ubuntu-latest, targets: lint docs test-all}
          - {os: ubuntu-latest, targets: fresh}
          - {os: macos-latest, targets: demo test}
          - {os: windows-latest, targets: demo test}
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
          cache: pip
          cache-dependency-path: constraints*.txt
      - name: Cache pretrained weights
        uses: actions/cache@v4
        with:
          path: ~/.cache/huggingface
          key: weights-${{ runner.os }}-${{ hashFiles('preprocess/pretrained/weights.py') }}
      - name: Install make
        if: runner.os == 'Windows'
        run: choco install make --no-progress
      - run: make ${{ matrix.targets }}

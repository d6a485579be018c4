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
  test:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {os: ubuntu-latest, command: .ci/run}
          - {os: macos-latest, command: make demo test}
          - {os: windows-latest, command: make demo test}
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
      - run: ${{ matrix.command }}

  exhaustive:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        target: [test-all, fresh]
    runs-on: ubuntu-latest
    timeout-minutes: 150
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
      - run: make ${{ matrix.target }}

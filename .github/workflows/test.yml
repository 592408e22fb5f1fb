name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: true

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      # The tests install Debian's packages, make network namespaces, and keep their files in /dev/shm.
      image: python:3.11-bookworm
      options: --privileged --init --shm-size 8g
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0  # The upgrade tests build the releases from the history.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: dtolnay/rust-toolchain@1.95.0  # A later clippy has new lints.
        with:
          components: clippy, rustfmt
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/run

  portable:
    strategy:
      fail-fast: false
      matrix:
        system: [macos-latest, windows-latest]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: python -m pip install --constraint .ci/constraints.txt --editable ".[dev]"
      - run: python examples/demo/demo.py
      - run: python -m pytest -m portable

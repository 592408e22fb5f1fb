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
      - run: mount -o remount,exec /dev/shm
      - uses: dtolnay/rust-toolchain@stable  # for rustup, which the image lacks
      - run: cp .github/rust-toolchain.toml . && rustup toolchain install
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/run

  portable:
    strategy:
      fail-fast: false
      matrix:
        system: [macos-latest, windows-latest]
        python: ["3.11", "3.13"]  # Before 3.13, the clock of Windows has steps of 15.6 ms.
    runs-on: ${{ matrix.system }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: cp .github/rust-toolchain.toml . && rustup toolchain install
      - run: python -m pip install "pip>=25.1"  # for --group
      - run: python -m pip install --constraint .ci/constraints.txt --editable ".[dev]" --group companions
      - run: python examples/demo/demo.py
      - run: python -m pytest -m portable

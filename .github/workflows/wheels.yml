name: wheels

on:
  push:
    tags: ["v*"]
  workflow_dispatch:  # to try the build before a tag

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        # Only the wheel for the runner's own machine can be optimized with a profile.
        include:
          - runner: ubuntu-24.04
            machines: x86_64 x86_64t musl windows macos source
          - runner: ubuntu-24.04-arm
            machines: aarch64
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: cp .github/rust-toolchain.toml . && rustup toolchain install
      - if: contains(matrix.machines, 'windows')
        run: sudo .ci/install-debian MinGW gcc-mingw-w64-x86-64-win32
      - if: contains(matrix.machines, 'x86_64t')  # It installs the Python that optimizes and tries that wheel.
        uses: mamba-org/setup-micromamba@v2
      - run: make wheel
        env:
          MACHINES: ${{ matrix.machines }}
          REPOSITORY: ${{ github.server_url }}/${{ github.repository }}
      - uses: actions/upload-artifact@v6
        with:
          name: dist-${{ matrix.runner }}
          path: dist/
          if-no-files-found: error

  # These wheels are cross-compiled, so only their own systems can run them.
  try:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        include:
          - runner: macos-latest
            wheel: macosx
          - runner: windows-latest
            wheel: win_amd64
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: actions/download-artifact@v7
        with:
          name: dist-ubuntu-24.04
          path: dist
      - run: python -m pip install "pip>=25.1"  # for --group
      - run: python -m pip install --constraint .ci/constraints.txt "$(echo dist/*${{ matrix.wheel }}*.whl)[dev]" --group companions
      - run: python examples/demo/demo.py
      - run: python -m pytest -m portable

name: wheels

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        # Only the wheel for the runner's own machine can be optimized with a profile.
        include:
          - runner: ubuntu-24.04
            machines: x86_64 musl windows macos source
          - runner: ubuntu-24.04-arm
            machines: aarch64
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - if: contains(matrix.machines, 'windows')
        run: sudo .ci/install-debian MinGW gcc-mingw-w64-x86-64-win32
      - run: make wheel
        env:
          MACHINES: ${{ matrix.machines }}
          REPOSITORY: ${{ github.server_url }}/${{ github.repository }}
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ matrix.runner }}
          path: dist/
          if-no-files-found: error

"""The benchmarks. ``python -m benchmarks`` lists them, and README.md has their method."""

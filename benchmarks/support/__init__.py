"""Programs, hosts and result files, for all benchmarks."""

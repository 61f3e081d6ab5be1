"""Development tools: the soak test, the benchmark, `make why`, and in-process clusters."""

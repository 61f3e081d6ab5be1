"""Development tools: the model, the soak test, the benchmark, `make real`, and clusters."""

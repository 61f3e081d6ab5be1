"""Development tools: the soak, the benchmark, the pages of `make why`, and scripted clusters."""

"""The relay beside other products, on one machine and in one run. docs/reference/benchmarks.md has the results."""

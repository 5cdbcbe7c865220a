"""The benchmark mode, `--bench`: load, statistics, reports and metrics."""

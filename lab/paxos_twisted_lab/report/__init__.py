"""Experiment reports: verdicts, latency statistics and failover breakdowns.

- `model` defines the report data.
- `analysis` derives breakdowns and plot data from observations.
- `figures` computes the statistics of the outages, and `tables` labels and rounds them.
- `html_report` and `markdown` render the report.
- `plots` draws the plots, and requires matplotlib (the `report` extra).
- `files` writes all formats to a directory.
"""

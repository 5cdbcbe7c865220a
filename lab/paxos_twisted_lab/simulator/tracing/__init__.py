"""Traces of simulated runs, and the selection of the lines that explain a violation."""

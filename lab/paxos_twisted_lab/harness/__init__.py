"""What every experiment is built from: load, faults and measurements.

An experiment reaches its cluster through a `Backend`. Each kind of cluster has its own, in `local`, `machines` and
`simulator`. The scripting API and the experiments themselves are in `experiments`.
"""

"""Failure and leader detectors shared by the engines."""

"""The screen and the commands of `auctionclient`."""

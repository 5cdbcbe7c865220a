"""Support for the EDN histories that Jepsen, Knossos and Maelstrom write."""

"""The parts that several engines share."""

"""The parts that the timelines of turns and of entities' keys share."""

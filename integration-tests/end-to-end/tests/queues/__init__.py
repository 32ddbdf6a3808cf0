"""Work queues: their options, dead letters and what could lose a message."""

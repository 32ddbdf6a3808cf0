"""Many features together, and what they leave behind over time."""

"""The tests, in one package for each area. What they share is in `harness`."""

"""Random topologies: a seeded test of how features work together. See ../../README.md."""

"""Backups, definitions, and the data of earlier releases."""

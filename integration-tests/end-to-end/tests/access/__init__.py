"""Logins, permissions, ports and the admission rules."""

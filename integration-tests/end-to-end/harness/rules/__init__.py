"""The fixtures and the adapters of test_rules.py."""

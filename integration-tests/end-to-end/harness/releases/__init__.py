"""What each release stored, for test_releases.py. `run.sh --record-release` adds a release."""

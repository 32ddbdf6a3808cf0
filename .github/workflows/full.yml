# Runs every test. The nightly workflow and a release call it.
name: Full test

on:
  workflow_call:

permissions:
  contents: read

jobs:
  full:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade test builds the previous release.
          fetch-depth: 0
      - name: Install Rust
        run: rustup toolchain install stable --profile minimal --component clippy,rustfmt
      # It installs Helm, Kubernetes' programs and actionlint.
      - uses: mamba-org/setup-micromamba@v2
      - name: Test
        run: ./test.sh --full

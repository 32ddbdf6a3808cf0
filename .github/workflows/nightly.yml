# Runs what is too slow for every change, or draws new seeds. See docs/internals/releases.md.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    uses: ./.github/workflows/full.yml

  search:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - { name: soak, command: ./soak.sh 180 }
          - { name: fuzzers, command: verification/fuzz/fuzz.sh --seconds 300 }
          - { name: mutants, command: verification/mutants/run.sh }
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    steps:
      - uses: actions/checkout@v4
      - name: Install Rust and what the tests need
        run: |
          rustup toolchain install stable --profile minimal
          integration-tests/install.sh
          mkdir "$RUNNER_TEMP/evidence"
      - name: Run
        run: ${{ matrix.command }}
        env:
          TMPDIR: ${{ runner.temp }}/evidence
      - name: Keep the evidence
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: evidence-${{ matrix.name }}
          include-hidden-files: true
          retention-days: 14
          path: |
            ${{ runner.temp }}/evidence
            verification/fuzz/artifacts

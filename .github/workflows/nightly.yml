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

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      - uses: EmbarkStudios/cargo-deny-action@v2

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
      - uses: actions/checkout@v5
      - uses: ./.github/actions/prepare
      - name: Run
        # A step that times out fails, so its evidence is kept. A job that times out is cancelled.
        timeout-minutes: 320
        run: |
          mkdir "$TMPDIR"
          ${{ matrix.command }}
        env:
          TMPDIR: ${{ runner.temp }}/evidence
      - name: Keep the evidence
        if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: evidence-${{ matrix.name }}
          include-hidden-files: true
          retention-days: 14
          path: |
            ${{ runner.temp }}/evidence
            verification/fuzz/artifacts
            target/mutants/logs

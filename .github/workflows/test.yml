name: Test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - name: Install Rust
        run: rustup toolchain install stable --profile minimal --component clippy,rustfmt
      # Caches the compiled dependencies, keyed by the compiler, the manifests and the lock file.
      - uses: Swatinem/rust-cache@v2
        with:
          cache-on-failure: true
          # Pull requests read the cache of main. Their own caches would evict it.
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - name: Test
        run: .ci/run

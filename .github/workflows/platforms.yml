# Checks that the code compiles where it is not tested. See docs/operate/deployment.md#platforms.
name: Platforms

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  check:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: The light build on macOS
            system: macos-15
            arguments: -p bellwether-cli --no-default-features --features light
          - name: The client on Windows
            system: windows-2025
            arguments: -p bellwether-client
    runs-on: ${{ matrix.system }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - run: cargo check --locked ${{ matrix.arguments }}

name: Prepare the runner
description: Makes an ubuntu-24.04 runner ready for every test. See docs/internals/releases.md.

runs:
  using: composite
  steps:
    # GitHub guarantees only 14 GB, which the builds and the brokers' data can exceed.
    - name: Free disk space
      shell: bash
      run: |
        sudo rm -rf /usr/local/lib/android /usr/local/.ghcup /usr/share/dotnet
        df --human-readable .

    # A newer compiler brings new lints, and loosens the check of bench/instructions/figures.txt.
    # Change this version together with that file and the container in release.yml.
    - name: Install Rust
      shell: bash
      run: |
        rustup toolchain install 1.100.1 --profile minimal --component clippy,rustfmt
        rustup default 1.100.1
        # The key of the build cache includes every installed toolchain.
        rustup toolchain uninstall stable

    - uses: actions/setup-node@v6
      with:
        node-version: 26

    - name: Install what the tests need
      shell: bash
      run: integration-tests/install.sh

    # These change the whole machine, so they are not in install.sh, which developers run too.
    - name: Let Chromium and slapd run under AppArmor
      shell: bash
      run: |
        # Chromium's sandbox needs a user namespace.
        sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
        # The profile keeps slapd out of the tests' temporary directories.
        if sudo grep --quiet slapd /sys/kernel/security/apparmor/profiles; then
          sudo apparmor_parser --remove /etc/apparmor.d/usr.sbin.slapd
        fi

    # The scripts install Helm, Kubernetes' programs, RabbitMQ and actionlint with it.
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none

    # They would take precedence over the versions that integration-tests/helm/run.sh pins.
    - name: Remove the runner's helm and kubectl
      shell: bash
      run: sudo rm -f /usr/local/bin/helm /usr/bin/kubectl

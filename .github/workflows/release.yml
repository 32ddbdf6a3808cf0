# Builds the binaries, the Debian packages, the image and the Helm chart for a tag.
# See docs/internals/releases.md.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v5
      - name: Compare the tag with Cargo.toml
        run: |
          if ! grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml; then
            echo "The tag $GITHUB_REF_NAME is not the version in Cargo.toml." >&2
            exit 1
          fi

  full:
    needs: version
    uses: ./.github/workflows/full.yml

  packages:
    needs: version
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    # A binary that is linked against the runner's newer glibc would not start on Debian 12.
    # The compiler is the one that ran the tests: see .github/actions/prepare.
    container: rust:1.100.1-bookworm
    timeout-minutes: 90
    env:
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v5
      - name: Build the binary and the Debian package
        run: deploy/package.sh
      - name: Run a failover
        run: target/release/bellwether demo --json
      - name: Pack the binary
        run: |
          name="bellwether-${GITHUB_REF_NAME#v}-linux-$ARCH"
          mkdir dist "$name"
          objcopy --compress-debug-sections target/release/bellwether "$name/bellwether"
          cp LICENSE README.md CHANGELOG.md "$name"
          tar -czf "dist/$name.tar.gz" "$name"
          cp target/debian/*.deb dist
      - uses: actions/upload-artifact@v6
        with:
          name: packages-${{ matrix.arch }}
          path: dist
          if-no-files-found: error

  image:
    needs: version
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    env:
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v5
      - name: Build the image
        run: |
          docker build --file deploy/Dockerfile --tag "bellwether:$ARCH" \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
          docker save --output "image-$ARCH.tar" "bellwether:$ARCH"
      - name: Start it in place of RabbitMQ
        timeout-minutes: 2
        run: |
          trap 'docker logs broker' EXIT
          docker run --detach --name broker --publish 127.0.0.1:15672:15672 \
            --env RABBITMQ_DEFAULT_USER=app --env RABBITMQ_DEFAULT_PASS=release-test \
            --volume data:/var/lib/rabbitmq "bellwether:$ARCH"
          timeout 60 sh -c 'until docker exec broker rabbitmq-diagnostics -q ping; do sleep 1; done'
          curl --fail --user app:release-test http://127.0.0.1:15672/api/whoami
          docker exec broker test -d /var/lib/rabbitmq/bellwether
          docker stop broker
      - uses: actions/upload-artifact@v6
        with:
          name: image-${{ matrix.arch }}
          path: image-${{ matrix.arch }}.tar
          if-no-files-found: error

  chart:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v5
      - name: Package the chart, with this repository's image as its default
        run: |
          chart=deploy/helm/bellwether
          image="ghcr.io/${GITHUB_REPOSITORY,,}"
          version="${GITHUB_REF_NAME#v}"
          sed -i "s|^  repository: bellwether$|  repository: $image|" "$chart/values.yaml"
          helm package "$chart" --destination dist
          helm lint --strict "dist/bellwether-$version.tgz"
          helm template "dist/bellwether-$version.tgz" | grep -F "$image:$version"
      - uses: actions/upload-artifact@v6
        with:
          name: chart
          path: dist
          if-no-files-found: error

  # Only this job may write, and it runs no code from the repository or its dependencies.
  publish:
    needs: [full, packages, image, chart]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v7
        with:
          merge-multiple: true
      - name: Push the image
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for arch in amd64 arm64; do
            docker load --input "image-$arch.tar"
            docker tag "bellwether:$arch" "$image-$arch"
            docker push "$image-$arch"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
      - name: Push the chart
        run: |
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm push bellwether-*.tgz "oci://ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/charts"
      - name: Create the release
        run: |
          sha256sum bellwether* >SHA256SUMS
          changelog="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md"
          gh release create "$GITHUB_REF_NAME" --verify-tag \
            --title "Bellwether ${GITHUB_REF_NAME#v}" --notes "See the [changelog]($changelog)." \
            bellwether* SHA256SUMS

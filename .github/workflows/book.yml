# Publishes the manual to GitHub Pages. See docs/internals/releases.md.
name: Book

on:
  push:
    branches: [main]
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: pages

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      # book.sh installs mdBook with it.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Build the book and check its links
        run: |
          export BOOK_SOURCE_URL="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_SHA"
          # The page for a missing address needs the site's path to find its styles.
          export MDBOOK_OUTPUT__HTML__SITE_URL="/${GITHUB_REPOSITORY#*/}/"
          book/book.sh build
      - uses: actions/upload-pages-artifact@v4
        with:
          path: target/book

  # Only this job may write, and it runs no code from the repository.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    steps:
      - id: deployment
        uses: actions/deploy-pages@v4

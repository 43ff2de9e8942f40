# Builds the manual as a website, and publishes that of `main` with GitHub Pages: see docs/internals/releasing.md.
name: site

on:
  push:
    branches: [main]
    paths: ["docs/**", packaging/build-site, .github/workflows/site.yml]
  pull_request:
    paths: ["docs/**", packaging/build-site, .github/workflows/site.yml]
  workflow_dispatch:

permissions:
  contents: read

# One run at a time, so that an older site cannot replace a newer one.
concurrency:
  group: site-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  build:
    runs-on: ubuntu-26.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: cargo install --locked mdbook@0.5.4
      - run: packaging/build-site "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
      - uses: actions/upload-pages-artifact@v5
        with:
          path: target/site/html

  publish:
    if: github.ref == 'refs/heads/main'
    needs: build
    runs-on: ubuntu-26.04
    timeout-minutes: 15
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.pages.outputs.page_url }}
    steps:
      - id: pages
        uses: actions/deploy-pages@v5

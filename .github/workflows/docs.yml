# Publishes the documentation website with GitHub Pages. It has never run, and is only linted.
name: docs

on:
  workflow_dispatch:
  push:
    branches: [main]

permissions:
  contents: read

concurrency: docs

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
      - run: echo "$RUNNER_TEMP/bin" >>"$GITHUB_PATH"
      - run: source .ci/toolchain
      - run: cargo xtask docs
      - uses: actions/upload-pages-artifact@v3
        with:
          path: target/docs/site

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    steps:
      - id: deployment
        uses: actions/deploy-pages@v4

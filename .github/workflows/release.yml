# Builds the packages of a version tag and keeps them with the run. It publishes nothing.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  dist:
    # The binary needs its build machine's glibc or a newer one. This one is older than Debian 12's.
    runs-on: ubuntu-22.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - run: source .ci/toolchain && rustup component add llvm-tools
      - run: cargo xtask dist
      - name: Check that the tag names this version
        run: test "v$(target/pgo/synod --version | cut -d' ' -f2)" = "$GITHUB_REF_NAME"
      - name: Test this binary, since no two trainings give the same one
        run: target/pgo/synod demo --json --for 60s
      - uses: actions/upload-artifact@v4
        with:
          name: synod-${{ github.ref_name }}
          path: target/dist/
          if-no-files-found: error

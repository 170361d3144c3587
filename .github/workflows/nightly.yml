# Runs the trials that are too slow for a pull request. docs/internals/testing.md describes them.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: 0

defaults:
  run:
    shell: bash

jobs:
  trial:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: earlier releases
            command: cargo xtask test --compat
          - name: other kernels
            command: cargo xtask test --vm
          - name: arm64
            command: cargo xtask test --arm64
          - name: packages
            command: cargo xtask package --check
          - name: new seeds
            command: cargo xtask bench histories
          - name: crashes
            command: cargo xtask bench crash
          - name: soak
            command: cargo xtask bench soak
          - name: bridge parity
            command: cargo xtask bench parity
          - name: advisories
            command: bash .ci/dependencies
    # The tests need Debian and root. They mount overlays in /tmp, which therefore must not be on the container's own.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
      volumes: [/tmp, "/lib/modules:/lib/modules:ro"]
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          # The earlier releases are built from the history.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - run: ${{ matrix.command }}

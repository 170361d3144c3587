# Runs what `.ci/run` does, in parallel jobs.
name: Pull request

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: pull-request-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  CARGO_INCREMENTAL: 0

defaults:
  run:
    shell: bash

jobs:
  gate:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: checks
            command: cargo xtask check && bash .ci/dependencies
          - name: quick tests
            command: cargo xtask test
          - name: extended tests (core)
            command: cargo xtask test --extended --part core
          - name: extended tests (docker)
            command: cargo xtask test --extended --part docker
          - name: extended tests (kubernetes)
            command: cargo xtask test --extended --part kubernetes
          - name: extended tests (long)
            command: cargo xtask test --extended --part long
    # The tests need Debian and root. They mount overlays in /tmp, which therefore must not be on the container's own.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
      volumes: [/tmp, "/lib/modules:/lib/modules:ro"]
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: ${{ matrix.command }}

  # As on a contributor's laptop: no root, and nothing installed but Rust.
  cargo-test:
    name: cargo test
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - run: cargo test --workspace --locked

# Runs all tests, and builds the files of a release, on the Debian that they are made for.
name: Test

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "17 2 * * *"

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    env:
      IS_THOROUGH: ${{ github.event_name == 'schedule' || github.ref_type == 'tag' }}
    container:
      image: rust:1.95-bookworm
      # Tests mount file systems, create networks and run containers. Loop devices appear in /dev
      # after the start, and the containers' overlays need a /tmp that is none.
      options: --privileged --init --volume /dev:/dev --volume /tmp
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the upgrade test builds the tag of the last release
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: echo "CARGO_TARGET_DIR=$PWD/target" >>"$GITHUB_ENV"
      # This keeps the dependencies that were built in target, and turns off incremental builds.
      - uses: Swatinem/rust-cache@v2
        with:
          cache-on-failure: true
      - run: tests/run
      # Nightly and for a release, each tier runs even if an earlier one has failed.
      - run: tests/run system
        if: ${{ !cancelled() && env.IS_THOROUGH == 'true' }}
      - uses: mamba-org/setup-micromamba@v2
        if: ${{ !cancelled() && env.IS_THOROUGH == 'true' }}
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: tests/run release
        if: ${{ !cancelled() && env.IS_THOROUGH == 'true' }}

  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # Without a cache, so that the files depend only on the source.
      - run: ops/release/build target/packages
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: target/packages
          if-no-files-found: error

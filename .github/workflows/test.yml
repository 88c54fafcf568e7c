# Runs all tests, on the Debian that releases are made for. The tests run many programs of others, so
# they do not share a workflow run, and its artifacts, with the release.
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
      CARGO_INCREMENTAL: 0 # nothing is built twice, and the cache stays small
      IS_THOROUGH: ${{ github.event_name == 'schedule' || github.ref_type == 'tag' }}
    container:
      image: rust:1.100-bookworm
      # Tests mount file systems, create networks and run containers. Loop devices appear in /dev
      # after the start, and the containers' overlays need a /tmp that is none.
      options: --privileged --init --volume /dev:/dev --volume /tmp
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the upgrade test builds the commit of the last release
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: echo "CARGO_TARGET_DIR=$PWD/target" >>"$GITHUB_ENV"
      - uses: actions/cache@v4
        with:
          path: |
            /usr/local/cargo/registry
            target/debug
          key: test-${{ hashFiles('Cargo.lock', '.github/workflows/test.yml') }}
      - run: tests/run
      - run: tests/lint/run
      # Nightly and for a release, each tier runs even if an earlier one has failed.
      - run: tests/run system
        if: ${{ !cancelled() && env.IS_THOROUGH == 'true' }}
      - name: Install micromamba
        if: ${{ !cancelled() && env.IS_THOROUGH == 'true' }}
        env:
          URL: https://github.com/mamba-org/micromamba-releases/releases/download/2.9.0-0/micromamba-linux-64
          SHA256: 366cd9cd8be14df1ab8ed50352a82111082a36686b2d389fdb79a92c3fafb3e3
        run: |
          curl --fail --silent --show-error --location --output /tmp/micromamba "$URL"
          echo "$SHA256  /tmp/micromamba" | sha256sum --check
          install /tmp/micromamba /usr/local/bin/
      - run: tests/run release
        if: ${{ !cancelled() && env.IS_THOROUGH == 'true' }}

  arm64:
    if: github.ref_type == 'tag'
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 90
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: tests/run

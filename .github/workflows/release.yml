# Builds the files of a release. For a tag, it puts them into a draft, which only a person publishes.
# See "How to release" in CONTRIBUTING.md.
#
# Every job here can change those files, so use no cache, and no action but GitHub's own.
name: Release

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  packages:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Compare the tag with the version
        if: github.ref_type == 'tag'
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: ops/release/build target/packages
      - uses: actions/upload-artifact@v4
        with:
          name: release-packages-${{ runner.arch }}
          path: target/packages/mxfleet*
          if-no-files-found: error

  image:
    needs: packages
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: release-packages-${{ runner.arch }}
          path: target/packages
      - run: sudo apt-get update && sudo apt-get install --yes buildah
      - run: dpkg-deb --extract target/packages/*.deb target/root
      - run: sudo ops/release/image target/root/usr/bin/mxfleet target/image
      - uses: actions/upload-artifact@v4
        with:
          name: release-image-${{ runner.arch }}
          path: target/image
          if-no-files-found: error

  draft:
    if: github.ref_type == 'tag'
    needs: image
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: release-*
          merge-multiple: true
      - run: sha256sum mxfleet* >SHA256SUMS
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          gh release create "$GITHUB_REF_NAME" mxfleet* SHA256SUMS --draft --verify-tag \
            --title "mxfleet ${GITHUB_REF_NAME#v}" --prerelease=${{ contains(github.ref_name, '-') }} \
            --notes "See the [release notes]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md)."

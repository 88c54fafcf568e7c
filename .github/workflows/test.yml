# Runs all tests, and builds the files of a release, on the Debian that they are made for.
# For a tag, it publishes these files and the documents. See "How to release" in CONTRIBUTING.md.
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

  packages:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Compare the tag with the version
        if: github.ref_type == 'tag'
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      # Without a cache, so that the files depend only on the source.
      - run: ops/release/build target/packages
      - name: Test on arm64
        if: github.ref_type == 'tag' && runner.arch == 'ARM64'
        run: tests/run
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

  publish:
    if: github.ref_type == 'tag'
    needs: [test, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: release-*
          merge-multiple: true
      - run: sha256sum mxfleet* >SHA256SUMS
      - name: Push both images under one name
        if: vars.IMAGE != ''
        env:
          IMAGE: ${{ vars.IMAGE }}
          REGISTRY_USER: ${{ vars.REGISTRY_USER || github.actor }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD || github.token }}
        run: |
          version=${GITHUB_REF_NAME#v}
          docker login --username "$REGISTRY_USER" --password-stdin "${IMAGE%%/*}" <<<"$REGISTRY_PASSWORD"
          for machine in x86_64 aarch64; do
            docker load --input "mxfleet-image-$version-$machine.tar.gz"
            docker tag "mxfleet:$version" "$IMAGE:$version-$machine"
            docker push "$IMAGE:$version-$machine"
          done
          docker buildx imagetools create --tag "$IMAGE:$version" "$IMAGE:$version-"{x86_64,aarch64}
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          gh release create "$GITHUB_REF_NAME" mxfleet* SHA256SUMS --verify-tag \
            --title "mxfleet ${GITHUB_REF_NAME#v}" --prerelease=${{ contains(github.ref_name, '-') }} \
            --notes "See the [release notes]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md)."

  site:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: read
      id-token: write
      pages: write
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - uses: actions/checkout@v4
      - run: cargo install --locked mdbook@0.5.2
      - run: ops/release/site target/site "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME"
      - uses: actions/upload-pages-artifact@v3
        with:
          path: target/site
      - uses: actions/deploy-pages@v4
        id: deploy

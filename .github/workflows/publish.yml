# Pushes the images and the documents of a release, after a person has published its draft.
name: Publish

on:
  release:
    types: [published]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  image:
    if: vars.IMAGE != ''
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: read
      packages: write
    steps:
      - name: Download the files of the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release download "$GITHUB_REF_NAME" && sha256sum --check SHA256SUMS
      - name: Push both images under one name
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

  site:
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

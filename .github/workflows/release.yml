# Publishes the programs of a tag that .ci/release has made. See RELEASING.md.
name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  gate:
    uses: ./.github/workflows/gate.yml

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container: # see .github/actions/prepare
      image: golang:1.27-bookworm
      options: --privileged --cgroupns=host --init
      volumes: ["/tmp:/tmp", "/dev:/dev"]
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false

      - uses: ./.github/actions/prepare

      - name: Test the release script, the installation and the arm64 programs
        run: .ci/nightly release build

      - name: Build the programs
        run: .ci/release -build "$GITHUB_REF_NAME"

      - uses: actions/upload-artifact@v4
        with:
          name: programs
          path: .cache/release/${{ github.ref_name }}
          include-hidden-files: true # the path begins with a dot
          if-no-files-found: error

  publish:
    needs: [gate, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: programs

      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum --check SHA256SUMS

          flags=(--verify-tag --generate-notes)
          if [[ $GITHUB_REF_NAME = *-* ]]; then flags+=(--prerelease); fi
          gh release create "$GITHUB_REF_NAME" "${flags[@]}" ./*

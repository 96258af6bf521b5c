# The README's commands on real machines of other systems. The suite platforms only emulates these.
name: platforms

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: platforms-${{ github.event.pull_request.number || github.run_id }}
  cancel-in-progress: true

defaults:
  run:
    shell: bash

jobs:
  readme:
    name: ${{ matrix.platform }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - { platform: darwin/arm64, runner: macos-15 }
          - { platform: windows/amd64, runner: windows-2025 }
          - { platform: linux/arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false

      # A repository has 10 GB for caches, which the gate needs.
      - uses: actions/setup-go@v5
        with:
          go-version: "1.27"
          check-latest: true
          cache: false

      # As readme_commands in .ci/lib.sh, which needs GNU's tools. The check keeps an empty command from passing.
      - name: Read the README's commands
        run: |
          sed -n '/^```sh/ { n; N; p; q; }' README.md | sed 's/ *#.*//' | tee "$RUNNER_TEMP/commands"
          test "$(grep -c '^go ' "$RUNNER_TEMP/commands")" = 2

      - name: The quickstart
        run: bash -exc "$(sed -n 1p "$RUNNER_TEMP/commands")"

      - name: The main module's tests
        if: ${{ !cancelled() }}
        run: bash -exc "$(sed -n 2p "$RUNNER_TEMP/commands")"

name: gate

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: gate-${{ github.event.pull_request.number || github.run_id }}
  cancel-in-progress: true

defaults:
  run:
    shell: bash

jobs:
  gate:
    name: ${{ matrix.group }}
    strategy:
      fail-fast: false
      matrix:
        group: [static, tests, released, suites, race]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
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
        with:
          cache: ${{ matrix.group }}

      - name: .ci/run ${{ matrix.group }}
        env:
          BASE: ${{ github.event.pull_request.base.sha || github.event.before }}
          GROUP: ${{ matrix.group }}
        run: |
          # A tag has no commit before it, and a forced push may have removed that commit. Then all packages count as changed.
          git cat-file -e "$BASE^{commit}" 2>/dev/null || unset BASE
          .ci/run "$GROUP"

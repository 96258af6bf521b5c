# The suites that do not run each night. RELEASING.md has the durations behind the time limits.
name: weekly

on:
  schedule:
    - cron: "17 9 * * 6"
  workflow_dispatch:

permissions:
  contents: read

concurrency: weekly

jobs:
  suite:
    name: ${{ matrix.suite }} ${{ matrix.args }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - { suite: cluster, args: -shard 1/3, minutes: 240 }
          - { suite: cluster, args: -shard 2/3, minutes: 240 }
          - { suite: cluster, args: -shard 3/3, minutes: 240 }
          - { suite: mutation, args: -shard 1/3, minutes: 300 }
          - { suite: mutation, args: -shard 2/3, minutes: 300 }
          - { suite: mutation, args: -shard 3/3, minutes: 300 }
          - { suite: etcd, minutes: 180 }
          - { suite: kubernetes, minutes: 300 }
          - { suite: containers, args: -shard 1/3, minutes: 240 }
          - { suite: containers, args: -shard 2/3, minutes: 240 }
          - { suite: containers, args: -shard 3/3, minutes: 240 }
          - { suite: kernels, minutes: 240 }
          - { suite: platforms, args: -shard 1/2, minutes: 180 }
          - { suite: platforms, args: -shard 2/2, minutes: 180 }
          - { suite: upgrade, minutes: 120 }
          - { suite: soak, minutes: 240 }
          - { suite: release, args: -shard 1/2, minutes: 240 }
          - { suite: release, args: -shard 2/2, minutes: 240 }
    uses: ./.github/workflows/suite.yml
    with:
      suite: ${{ matrix.suite }}
      args: ${{ matrix.args }}
      minutes: ${{ matrix.minutes }}

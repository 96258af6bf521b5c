# The suites that can find something new in unchanged code. RELEASING.md has the durations behind the time limits.
name: nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency: nightly

jobs:
  suite:
    name: ${{ matrix.suite }} ${{ matrix.args }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - { suite: parts, args: -shard 1/4, minutes: 180 }
          - { suite: parts, args: -shard 2/4, minutes: 180 }
          - { suite: parts, args: -shard 3/4, minutes: 180 }
          - { suite: parts, args: -shard 4/4, minutes: 180 }
          - { suite: race, args: -shard 1/6, minutes: 240 }
          - { suite: race, args: -shard 2/6, minutes: 240 }
          - { suite: race, args: -shard 3/6, minutes: 240 }
          - { suite: race, args: -shard 4/6, minutes: 240 }
          - { suite: race, args: -shard 5/6, minutes: 240 }
          - { suite: race, args: -shard 6/6, minutes: 240 }
          - { suite: fuzz, minutes: 120 }
          - { suite: release, args: vulnerabilities, minutes: 45 }
    uses: ./.github/workflows/suite.yml
    with:
      suite: ${{ matrix.suite }}
      args: ${{ matrix.args }}
      minutes: ${{ matrix.minutes }}

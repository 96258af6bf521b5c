# One job of the workflows nightly and weekly. A check that is not run fails the job.
name: suite

on:
  workflow_call:
    inputs:
      suite: { type: string, required: true }
      args: { type: string }
      minutes: { type: number, required: true }

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  run:
    runs-on: ubuntu-24.04
    container: # see .github/actions/prepare
      image: golang:1.27-bookworm
      options: --privileged --cgroupns=host --init
      volumes: ["/tmp:/tmp", "/dev:/dev"]
    env:
      SUITE: ${{ inputs.suite }}
      ARGS: ${{ inputs.args }}
      GOVULNDB: https://vuln.go.dev
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false

      # A repository has 10 GB for caches, so the suites read those of the gate. Only fuzzing compiles in another way.
      - uses: ./.github/actions/prepare
        timeout-minutes: 20
        with:
          cache: ${{ (inputs.suite == 'race' || inputs.suite == 'fuzz') && inputs.suite || 'tests' }}
          save: ${{ inputs.suite == 'fuzz' }}

      - name: Keep the fuzz corpus from run to run
        if: inputs.suite == 'fuzz'
        uses: actions/cache@v4
        with:
          path: ~/.cache/clusterparts/fuzz
          key: corpus-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: corpus-

      - name: Fetch E2B's tests, at the commit that examples/sandbox/E2B.md names
        if: inputs.suite == 'soak'
        run: |
          git clone -q --filter=blob:none https://github.com/e2b-dev/E2B /opt/e2b
          git -C /opt/e2b checkout -q b8029973
          echo E2B_CHECKOUT=/opt/e2b >>"$GITHUB_ENV"

      # The limit is the step's, so that the log of a run that hangs is uploaded too.
      - name: .ci/nightly ${{ inputs.suite }} ${{ inputs.args }}
        timeout-minutes: ${{ inputs.minutes }}
        run: |
          mkdir -p .cache
          read -ra args <<<"$ARGS"
          .ci/nightly "$SUITE" "${args[@]}" 2>&1 | tee .cache/suite.log

      # The log has the seeds. The fuzzer and rapid write the inputs that fail into testdata.
      - name: Collect the failing seeds and inputs
        id: collect
        if: failure()
        run: |
          git ls-files -z --others -- '*testdata/fuzz/*' '*testdata/rapid/*' \
            .cache/suite.log .cache/soak '.cache/*/console' '.cache/conformance/logs-*' |
            tar -czf failure.tar.gz --null -T -
          echo "name=$SUITE${ARGS//[ \/]/-}-attempt-$GITHUB_RUN_ATTEMPT" >>"$GITHUB_OUTPUT"

      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: ${{ steps.collect.outputs.name }}
          path: failure.tar.gz

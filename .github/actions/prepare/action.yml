# The scripts in .ci need root on Debian, whose packages they install, and they make namespaces, cgroups and loop devices.
# So each job runs in a privileged container of Go's Debian image, and calls this action after the checkout. The container
# gets the runner's /tmp, because the tests' overlay file systems cannot lie on the container's own.
name: prepare
description: Prepares a privileged Debian container for the scripts in .ci
inputs:
  cache:
    description: The name of the job's build cache. Without a name the job has no cache.
    default: ""
  save:
    description: Whether the job also writes that cache.
    default: "true"
runs:
  using: composite
  steps:
    - name: Trust the checkout, and allow ordinary users their namespaces
      shell: bash
      run: |
        git config --system safe.directory '*'
        setting=/proc/sys/kernel/apparmor_restrict_unprivileged_userns
        if [ -e "$setting" ]; then echo 0 >"$setting"; fi

    # The runners have cgroups of version 2, on which conda-forge's crun refuses root.
    - name: Install Debian's crun
      shell: bash
      run: |
        apt-get update -q
        apt-get install -y -q --no-install-recommends crun kmod zstd

    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none

    - name: Install conda-forge's runc
      shell: bash
      run: |
        micromamba create -q -y -p /opt/runc --override-channels -c conda-forge runc
        ln -s /opt/runc/bin/runc /usr/local/bin/

    # A cache is saved only under a new key. A key for each commit would soon use up the repository's 10 GB.
    - id: date
      shell: bash
      run: date -u +week=%G-%V >>"$GITHUB_OUTPUT"

    - uses: actions/cache@v4
      if: inputs.cache != '' && inputs.save == 'true'
      with:
        path: |
          /go/pkg/mod
          ~/.cache/go-build
        key: go-${{ inputs.cache }}-${{ hashFiles('**/go.sum') }}-${{ steps.date.outputs.week }}
        restore-keys: go-${{ inputs.cache }}-

    - uses: actions/cache/restore@v4
      if: inputs.cache != '' && inputs.save != 'true'
      with:
        path: |
          /go/pkg/mod
          ~/.cache/go-build
        key: go-${{ inputs.cache }}-${{ hashFiles('**/go.sum') }}-${{ steps.date.outputs.week }}
        restore-keys: go-${{ inputs.cache }}-

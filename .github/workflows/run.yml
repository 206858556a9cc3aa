# Runs one command as root on Debian 12, for the other workflows. actionlint accepts this file, but it has never run.
name: Run on Debian 12

on:
  workflow_call:
    inputs:
      command: {type: string, required: true}
      timeout-minutes: {type: number, default: 360}

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.timeout-minutes }}
    steps:
      # The scenario `upgrade` builds the previous release's commit.
      - uses: actions/checkout@v4
        with: {persist-credentials: false, fetch-depth: 0}
      # The scripts install buildx, MinIO and Garage with it.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          init-shell: none
      - name: Allow rootless nodes
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      # Nodes need privileges and directories outside overlayfs.
      - name: ${{ inputs.command }}
        env:
          COMMAND: ${{ inputs.command }}
        run: |
          docker run --rm --init --privileged --cgroupns host --env CI --volume "$PWD:/source" --workdir /source \
              --volume /tmp --volume /var/tmp --volume "$RUNNER_TEMP/bin/micromamba:/usr/local/bin/micromamba:ro" \
              swift:6.3-bookworm sh -ec "git config --global safe.directory '*'; scripts/install-dependencies --tests; $COMMAND"

# Runs long scenarios and the fuzzer every week; see docs/dev/testing.md. actionlint accepts this file, but it has never run.
name: Long scenarios

on:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  scenario:
    strategy:
      fail-fast: false
      matrix:
        command:
          - scripts/soak linux-6.1
          - scripts/soak cgroup-v2-limits
          - scripts/soak upgrade
          - scripts/soak sanitizers
          - scripts/soak rolling-restart
          - scripts/soak commit-crashes
          - scripts/soak coordinator-failover
          - scripts/soak differential
          - scripts/soak file-trees
          - scripts/soak small-disk
          - scripts/fuzz --guided --seconds 600 --only 'client LLB'
          - scripts/fuzz --guided --seconds 600 --only 'client Dockerfile'
          - scripts/fuzz --guided --seconds 600 --only 'client HTTP/2'
          - scripts/fuzz --guided --seconds 600 --only 'client file sync'
          - scripts/fuzz --guided --seconds 600 --only 'client manifests'
          - scripts/fuzz --guided --seconds 600 --only 'client requests'
    uses: ./.github/workflows/run.yml
    with:
      command: ${{ matrix.command }}

# Runs lint and the test suite. actionlint accepts this file, but it has never run.
name: Tests

on:
  pull_request:
  push:
    branches: [main]
  workflow_call:

permissions:
  contents: read

concurrency:
  group: tests-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  tests:
    uses: ./.github/workflows/run.yml
    with: {command: .ci/run, timeout-minutes: 90}

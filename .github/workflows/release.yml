# Makes a release on native runners; see docs/dev/releasing.md. actionlint accepts this file, but it has never run.
# It needs the secrets COSIGN_PRIVATE_KEY and COSIGN_PASSWORD.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  tests:
    uses: ./.github/workflows/tests.yml

  scenarios:
    uses: ./.github/workflows/run.yml
    with: {command: scripts/soak before-release}

  package:
    strategy:
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - name: Check that the tag names the version
        run: |
          . scripts/lib/release.sh
          test "$GITHUB_REF_NAME" = "v$(source_version)"
      # The packages are for Debian 12. A node builds the images, and needs privileges and a directory outside overlayfs.
      - name: Make the packages
        run: |
          docker run --rm --privileged --cgroupns host --volume "$PWD:/source" --volume /var/tmp --workdir /source \
              swift:6.3-bookworm sh -c 'git config --global safe.directory "*" && scripts/package'
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.architecture }}
          path: .build/package/peerbuild*
          include-hidden-files: true
          if-no-files-found: error
          retention-days: 1

  release:
    needs: [tests, scenarios, package]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - uses: actions/download-artifact@v4
        with: {path: .build/packages}
      - uses: azure/setup-helm@v4
      - uses: sigstore/cosign-installer@v4.0.0
        with: {cosign-release: v3.0.4}
      - uses: docker/login-action@v3
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - name: Merge, sign and push
        env:
          COSIGN_PRIVATE_KEY: ${{ secrets.COSIGN_PRIVATE_KEY }}
          COSIGN_PASSWORD: ${{ secrets.COSIGN_PASSWORD }}
        run: |
          scripts/release --merge .build/packages/amd64 --merge .build/packages/arm64 \
              --key env://COSIGN_PRIVATE_KEY --push "ghcr.io/${GITHUB_REPOSITORY_OWNER,,}"
      - name: Draft the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file .build/release-files/RELEASE.txt \
              .build/release-files/*

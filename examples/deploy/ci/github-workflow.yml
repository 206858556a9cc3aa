# Builds on a PeerBuild cluster that the runner can reach. The secrets BUILDER_CA, BUILDER_CERT and BUILDER_KEY hold
# the client files from make-certificates. The cluster keeps the cache, so the build needs no cache-from or cache-to.
name: image

on:
  push:
    branches: [main]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - uses: docker/setup-buildx-action@v3
        with:
          driver: remote
          endpoint: tcp://peerbuild.example:1234
        env:
          BUILDER_NODE_0_AUTH_TLS_CACERT: ${{ secrets.BUILDER_CA }}
          BUILDER_NODE_0_AUTH_TLS_CERT: ${{ secrets.BUILDER_CERT }}
          BUILDER_NODE_0_AUTH_TLS_KEY: ${{ secrets.BUILDER_KEY }}
      - uses: docker/login-action@v3
        with:
          registry: registry.example
          username: ${{ secrets.REGISTRY_USER }}
          password: ${{ secrets.REGISTRY_PASSWORD }}
      - uses: docker/build-push-action@v6
        with:
          context: .
          push: true
          tags: registry.example/app:${{ github.sha }}

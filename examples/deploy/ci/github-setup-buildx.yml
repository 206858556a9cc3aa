# Builds on a PeerBuild cluster with docker/setup-buildx-action. Three secrets hold the files of a client certificate; see
# docs/how-to/secure/roles.md. github-workflow.yml needs no such secrets.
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
          BUILDER_NODE_0_AUTH_TLS_CACERT: ${{ secrets.PEERBUILD_CA }}
          BUILDER_NODE_0_AUTH_TLS_CERT: ${{ secrets.PEERBUILD_CERT }}
          BUILDER_NODE_0_AUTH_TLS_KEY: ${{ secrets.PEERBUILD_KEY }}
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

apiVersion: v2
name: peerbuild
description: A masterless cluster of container image builders
# scripts/release replaces both with PeerBuild's version. appVersion is the tag of the image.
version: 0.0.0
appVersion: VERSION

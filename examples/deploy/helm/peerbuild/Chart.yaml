apiVersion: v2
name: peerbuild
description: A masterless cluster of container image builders
# The chart is installed from its directory. To publish it, set the version with `helm package --version`.
version: 0.0.0

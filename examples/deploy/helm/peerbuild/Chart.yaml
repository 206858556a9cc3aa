apiVersion: v2
name: peerbuild
description: A masterless cluster of container image builders
version: 0.1.0
appVersion: 0.1.0

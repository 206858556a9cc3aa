apiVersion: v2
name: peerbuild
description: A cluster of equal builders of container images
version: 0.1.0
appVersion: 0.1.0

apiVersion: v2
name: basalt
description: An S3-compatible, erasure-coded object store
type: application
version: 0.4.0

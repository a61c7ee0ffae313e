apiVersion: v2
name: cryptorun
description: One region of a cryptorun cluster, with its node and its worker
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.29.0-0"

# docs/operating/kubernetes.md shows how to install this chart.
apiVersion: v2
name: d-engine
description: A Raft-replicated key-value store, and an alternative to etcd
type: application
version: 0.10.0
appVersion: 0.10.0
kubeVersion: ">=1.27.0-0"

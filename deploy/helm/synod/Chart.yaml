apiVersion: v2
name: synod
description: A messenger backend replicated with Raft
type: application
version: 0.3.0
appVersion: 0.3.0
kubeVersion: ">=1.27.0-0"

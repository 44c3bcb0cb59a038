# Nodes: an odd number. Pod 0 founds the cluster; the others join with tokens out of the secret `join.secret`.
replicas: 3

image:
  repository: synod
  tag: 0.1.0
  pullPolicy: IfNotPresent

# Secret with a join token under `token`, good for all pods but the first: see deploy/README.md. It may come later: pods wait.
join:
  secret: synod-join

storage:
  size: 20Gi
  # Empty: the cluster's default class. Local disks are best: a message waits for two of three.
  class: ""

resources:
  requests:
    cpu: "1"
    memory: 1Gi
  limits:
    memory: 2Gi

# Must be longer than moving leaderships and links takes.
terminationGraceSeconds: 120

# More volumes of the pods, and where they are mounted: for backups, keys, credentials. Nothing else can be written but /var/lib/synod.
extraVolumes: []
extraVolumeMounts: []

client:
  # Service for clients: ClusterIP, LoadBalancer or NodePort.
  type: ClusterIP
  # Other DNS names that lead there, at most three: nodes show clients a certificate that has them.
  names: []

# For the Prometheus operator.
serviceMonitor:
  enabled: false
  interval: 15s

# More of the node's file, TOML: `synod config default` prints all keys.
config: |
  [log]
  json = true

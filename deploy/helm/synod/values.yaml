# The number of nodes; use an odd number. Pod 0 bootstraps the cluster, and the others join with the
# token in the secret `join.secret`.
replicas: 3

image:
  repository: synod
  tag: 0.3.0
  pullPolicy: IfNotPresent
  # For a private registry, such as [{ name: registry }].
  pullSecrets: []

# Secret with a join token under `token`, valid for all pods but the first: see deploy/README.md.
# Pods wait until it exists.
join:
  secret: synod-join

# Secret with `node.key` and `backup.key`, 32 random bytes each. Create it before installing: see deploy/README.md.
keys:
  secret: synod-keys

storage:
  size: 20Gi
  # Empty selects the default storage class. Prefer local disks: each message waits for an fsync on
  # a quorum of nodes.
  class: ""

resources:
  requests:
    cpu: "1"
    memory: 1Gi
  limits:
    memory: 2Gi

# Where the pods run.
nodeSelector: {}
tolerations: []
# Spreads the pods over zones. Use DoNotSchedule to insist on it.
zoneSpread:
  topologyKey: topology.kubernetes.io/zone
  whenUnsatisfiable: ScheduleAnyway
# The zone of each pod, by its number, such as [a, b, c]. Without this list, a node is in the zone of its
# pod's label `topology.kubernetes.io/zone`, which Kubernetes 1.35 and later copy from the machine.
zones: []

podAnnotations: {}
podLabels: {}

# Starts the pods without their nodes, for a recovery or a restore: see deploy/README.md.
maintenance: false

# Must be longer than it takes to move leadership and client connections to other nodes.
terminationGraceSeconds: 120

# Additional volumes and their mounts, for backups, keys or credentials. Without them, only
# /var/lib/synod and /tmp are writable.
extraVolumes: []
extraVolumeMounts: []

client:
  # Service for clients: ClusterIP, LoadBalancer or NodePort.
  type: ClusterIP
  # Up to three additional DNS names of the service. They are added to the nodes' client-facing
  # certificates.
  names: []
  # For the service, such as the settings of a cloud's load balancer.
  annotations: {}

# For the Prometheus operator.
serviceMonitor:
  enabled: false
  interval: 15s

# Environment variables, which set any key over `config`. They may use $(POD), the pod's name:
# [{ name: SYNOD__BACKUP__DIR, value: /backup/$(POD) }]
env: []

# The nodes' configuration in TOML. `synod config default` prints all keys.
config: |
  [log]
  json = true

# Three nodes on one machine, for evaluation only: they share one disk. deploy/README.md explains
# how they form a cluster.
name: synod

x-node: &node
  image: synod
  build:
    context: ../..
    dockerfile: deploy/container/Containerfile
  restart: unless-stopped
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  secrets:
    - { source: node-key, target: /run/keys/node.key }
    - { source: backup-key, target: /run/keys/backup.key }
  stop_grace_period: 90s
  ulimits:
    nofile: 1048576

services:
  n1:
    <<: *node
    hostname: n1
    environment:
      SYNOD__ADVERTISE__CLIENT: n1:7400
      SYNOD__ADVERTISE__PEER: n1:7401
      SYNOD__ADVERTISE__OPERATIONS: n1:7402
      SYNOD_JOIN_FILE: /run/join/token
      SYNOD_BOOTSTRAP: "yes"
    volumes: ["n1:/var/lib/synod", "./node.toml:/etc/synod/node.toml:ro", "./join:/run/join:ro"]
    ports: ["7400:7400/tcp", "7400:7400/udp"]
  n2:
    <<: *node
    hostname: n2
    environment:
      SYNOD__ADVERTISE__CLIENT: n2:7400
      SYNOD__ADVERTISE__PEER: n2:7401
      SYNOD__ADVERTISE__OPERATIONS: n2:7402
      SYNOD_JOIN_FILE: /run/join/token
    volumes: ["n2:/var/lib/synod", "./node.toml:/etc/synod/node.toml:ro", "./join:/run/join:ro"]
    ports: ["7410:7400/tcp", "7410:7400/udp"]
  n3:
    <<: *node
    hostname: n3
    environment:
      SYNOD__ADVERTISE__CLIENT: n3:7400
      SYNOD__ADVERTISE__PEER: n3:7401
      SYNOD__ADVERTISE__OPERATIONS: n3:7402
      SYNOD_JOIN_FILE: /run/join/token
    volumes: ["n3:/var/lib/synod", "./node.toml:/etc/synod/node.toml:ro", "./join:/run/join:ro"]
    ports: ["7420:7400/tcp", "7420:7400/udp"]

volumes:
  n1:
  n2:
  n3:

# 32 random bytes each, created before the first start: see deploy/README.md.
secrets:
  node-key: { file: ./keys/node.key }
  backup-key: { file: ./keys/backup.key }

# A fragment of prometheus.yml that scrapes each node's operations port. That port is plain HTTP and
# listens on loopback by default: use a local agent, or bind it to a network that only monitoring
# can reach. Alternatively, scrape the client port with an operator token: see
# docs/reference/metrics.md.
scrape_configs:
  - job_name: synod
    scrape_interval: 15s
    static_configs:
      - targets: ["n1:7402", "n2:7402", "n3:7402"]

rule_files:
  - alerts.yaml

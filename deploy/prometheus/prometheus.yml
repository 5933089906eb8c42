# Scrapes the three nodes of docker-compose.cluster.yml.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
  external_labels:
    # The runbook links of alerts begin with this. Set it to the URL at which your team reads Hearth's docs/.
    hearth_docs: docs

rule_files: [rules.yml]

scrape_configs:
  - job_name: hearth
    authorization: { credentials_file: /run/secrets/hearth-token }
    static_configs:
      - targets: ["127.0.0.1:4001", "127.0.0.1:4011", "127.0.0.1:4021"]

# Prometheus of docker-compose.yml. It finds every relay by the name of the service.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: relay
    dns_sd_configs:
      - { names: [relay], type: A, port: 8080 }

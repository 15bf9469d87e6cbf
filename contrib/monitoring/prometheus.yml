# Scrapes every host of a mesh. Rules and dashboard rely on the job's name and on the label region.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: godwit
    file_sd_configs:
      - files: [targets.yml]

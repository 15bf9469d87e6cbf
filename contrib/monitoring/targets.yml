# monitor.listen of each host, by region. Prometheus reads this file again when it changes.
- targets: ["127.0.0.1:7600"]
  labels: {region: eu}

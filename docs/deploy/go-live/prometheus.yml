# Each host watches all hosts, so that the loss of any one is noticed.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - /usr/share/chatroom/alerts.yml

alerting:
  alertmanagers:
    - static_configs:
        - targets: [localhost:9093]

scrape_configs:
  - job_name: chatroom
    static_configs:
      - targets: [alpha.example.org:9110, beta.example.org:9110, gamma.example.org:9110]
  - job_name: chatroom-app
    static_configs:
      - targets: [alpha.example.org:9111, beta.example.org:9111, gamma.example.org:9111]
  # Visits the site as a browser does: by its public name, and through each host's nginx.
  - job_name: chatroom-site
    metrics_path: /probe
    params:
      module: [site]
      hostname: [shop.example.org]
    static_configs:
      - targets: [shop.example.org, alpha.example.org, beta.example.org, gamma.example.org]
    relabel_configs:
      - {source_labels: [__address__], target_label: instance}
      - {source_labels: [__address__], target_label: __param_target, replacement: "https://$1/readyz"}
      - {target_label: __address__, replacement: "localhost:9115"}

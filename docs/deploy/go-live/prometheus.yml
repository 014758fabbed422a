# Each host watches all hosts, so that the loss of any one is noticed.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - /usr/share/chatroom/alerts.yml
  - site.yml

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

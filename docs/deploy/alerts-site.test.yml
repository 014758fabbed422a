# Tests the alerts about the site as a visitor sees it: promtool test rules alerts-site.test.yml
rule_files: [alerts.yml]
tests:
  - name: One host fails its visits, one prober is down, and a single failed visit is no outage
    interval: 1m
    input_series:
      - {series: 'probe_success{job="chatroom-site", instance="a"}', values: "1 0 0 0"}
      - {series: 'up{job="chatroom-site", instance="a"}', values: "1x3"}
      - {series: 'up{job="chatroom-site", instance="b"}', values: "1 0 0 0"}
      - {series: 'probe_success{job="chatroom-site", instance="c"}', values: "1 1 0 1"}
      - {series: 'probe_success{job="another", instance="d"}', values: "0x3"}
    alert_rule_test:
      - eval_time: 2m
        alertname: ChatroomSiteDown
        exp_alerts:
          - exp_labels: {severity: critical, job: chatroom-site, instance: a}
            exp_annotations:
              summary: A visit to the site at a fails
              description: Try it with curl, and read nginx's error log. If curl succeeds, check prometheus-blackbox-exporter.
          - exp_labels: {severity: critical, job: chatroom-site, instance: b}
            exp_annotations:
              summary: A visit to the site at b fails
              description: Try it with curl, and read nginx's error log. If curl succeeds, check prometheus-blackbox-exporter.
  - name: One certificate expires in a day, and another in eight
    interval: 1m
    input_series:
      - {series: 'probe_ssl_earliest_cert_expiry{job="chatroom-site", instance="a"}', values: "86400"}
      - {series: 'probe_ssl_earliest_cert_expiry{job="chatroom-site", instance="b"}', values: "691200"}
    alert_rule_test:
      - eval_time: 0m
        alertname: ChatroomSiteCertificateEnds
        exp_alerts:
          - exp_labels: {severity: warning, job: chatroom-site, instance: a}
            exp_annotations:
              summary: The site's certificate at a expires in 1d 0h 0m 0s
              description: Replace site.pem and site.key, and configure the hosts again.
  - name: A gateway alerts before it refuses streams, but not at 10,000 pages
    interval: 1m
    input_series:
      - {series: 'chatroom_http_connections{instance="a"}', values: "13000x2"}
      - {series: 'chatroom_http_max_connections{instance="a"}', values: "16384x2"}
      - {series: 'chatroom_http_connections{instance="b"}', values: "10000x2"}
      - {series: 'chatroom_http_max_connections{instance="b"}', values: "16384x2"}
    alert_rule_test:
      - eval_time: 2m
        alertname: ChatroomGatewayNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The gateway a has few connections left for open pages
              description: Spread the visitors over more hosts, or raise --http-max-connections and the proxy's limit.

# The alerts that take hours: promtool test rules docs/deploy/alerts-slow.test.yml
rule_files: [alerts.yml]
evaluation_interval: 5m
tests:
  - name: Calls pile up
    interval: 1m
    input_series:
      - {series: 'chatroom_entity_calls{instance="a", agent="Order/0"}', values: "0+20x30"}
      - {series: 'chatroom_entity_tasks{instance="a", agent="Order/0"}', values: "0x30"}
    alert_rule_test:
      - {eval_time: 15m, alertname: ChatroomBacklogGrows, exp_alerts: []}
      - eval_time: 30m
        alertname: ChatroomBacklogGrows
        exp_alerts:
          - exp_labels: {severity: warning, agent: Order/0}
            exp_annotations:
              summary: "600 calls or tasks of Order/0 are pending, and their number keeps growing"
              description: Look for a slow key with `chatroom entity keys --busy`. Raise --workers, or the task's concurrency.
  - name: Tasks pile up
    interval: 1m
    input_series:
      - {series: 'chatroom_entity_calls{instance="a", agent="task-charge/0"}', values: "0x30"}
      - {series: 'chatroom_entity_tasks{instance="a", agent="task-charge/0"}', values: "0+20x30"}
    alert_rule_test:
      - eval_time: 30m
        alertname: ChatroomBacklogGrows
        exp_alerts:
          - exp_labels: {severity: warning, agent: task-charge/0}
            exp_annotations:
              summary: "600 calls or tasks of task-charge/0 are pending, and their number keeps growing"
              description: Look for a slow key with `chatroom entity keys --busy`. Raise --workers, or the task's concurrency.
  - name: A burst that is worked off, a steady load and a few calls are no backlog
    interval: 1m
    input_series:
      - {series: 'chatroom_entity_calls{instance="a", agent="Burst/0"}', values: "0x4 9000-100x30"}
      - {series: 'chatroom_entity_tasks{instance="a", agent="Burst/0"}', values: "0x35"}
      - {series: 'chatroom_entity_calls{instance="a", agent="Steady/0"}', values: "500x35"}
      - {series: 'chatroom_entity_tasks{instance="a", agent="Steady/0"}', values: "0x35"}
      - {series: 'chatroom_entity_calls{instance="a", agent="Few/0"}', values: "0+1x35"}
      - {series: 'chatroom_entity_tasks{instance="a", agent="Few/0"}', values: "0x35"}
    alert_rule_test:
      - {eval_time: 20m, alertname: ChatroomBacklogGrows, exp_alerts: []}
      - {eval_time: 25m, alertname: ChatroomBacklogGrows, exp_alerts: []}
      - {eval_time: 30m, alertname: ChatroomBacklogGrows, exp_alerts: []}
  - name: A server restarts after a backup at 10 h, and another serves the next one at 40 h
    interval: 5m
    input_series:
      - {series: 'chatroom_backup_last_success_seconds{job="chatroom", instance="a"}', values: "0x119 36000x11 0x360"}
      - {series: 'chatroom_backup_last_success_seconds{job="chatroom", instance="b"}', values: "0x479 144000x12"}
    alert_rule_test:
      - {eval_time: 35h, alertname: ChatroomBackupMissing, exp_alerts: []}
      - eval_time: 38h
        alertname: ChatroomBackupMissing
        exp_alerts:
          - exp_labels: {severity: warning, job: chatroom}
            exp_annotations:
              summary: No backup has succeeded in the last 26 hours
              description: Read the log of the job that runs `chatroom backup`, or set one up.
      - {eval_time: 40h, alertname: ChatroomBackupMissing, exp_alerts: []}
  - name: No backup was ever taken
    interval: 5m
    input_series:
      - {series: 'chatroom_backup_last_success_seconds{job="chatroom", instance="a"}', values: "0x340"}
    alert_rule_test:
      - eval_time: 28h
        alertname: ChatroomBackupMissing
        exp_alerts:
          - exp_labels: {severity: warning, job: chatroom}
            exp_annotations:
              summary: No backup has succeeded in the last 26 hours
              description: Read the log of the job that runs `chatroom backup`, or set one up.
  - name: Only the certificate of a recent backup counts
    interval: 5m
    input_series:
      - {series: 'chatroom_backup_last_success_seconds{job="chatroom", instance="a"}', values: "1x340"}
      - {series: 'chatroom_backup_certificate_not_after_seconds{job="chatroom", instance="a"}', values: "90000x340"}
    alert_rule_test:
      - eval_time: 1h
        alertname: ChatroomBackupCertificateEnds
        exp_alerts:
          - exp_labels: {severity: warning, job: chatroom, instance: a}
            exp_annotations:
              summary: The certificate that takes backups expires in 1d 0h 0m 0s
              description: Renew it with `chatroom cert client GRID admin --renew`, and take a backup.
      - {eval_time: 27h, alertname: ChatroomBackupCertificateEnds, exp_alerts: []}

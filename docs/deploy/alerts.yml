# Prometheus alerts for servers that run with --metrics and are scraped as the job `chatroom`.
# docs/operating/OPERATIONS.md says what to do about each; docs/deploy/alerts.test.yml tests them.
groups:
  - name: chatroom
    rules:
      - alert: ChatroomServerDown
        expr: up{job="chatroom"} == 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
      - alert: ChatroomNoMajority
        expr: 2 * (1 + sum by (instance) (chatroom_peer_up unless chatroom_peer_removed)) <= 1 + count by (instance) (chatroom_peer_up unless chatroom_peer_removed)
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is not connected to a majority of its grid"
      - alert: ChatroomNoQuorum
        expr: chatroom_quorum == 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a quorum of voters"
      - alert: ChatroomNotReady
        expr: chatroom_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not been ready for five minutes"
      # Uses the median, since a replica that keeps diverging looks healthy for a moment after each repair.
      - alert: ChatroomReplicaLacking
        expr: quantile_over_time(0.5, chatroom_lacking[10m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a replica that could not take over from its leader"
      - alert: ChatroomPeerMissing
        expr: chatroom_peer_up == 0 unless chatroom_peer_removed
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not been connected to server {{ $labels.peer }} for a minute"
      - alert: ChatroomSessionsFlap
        expr: increase(chatroom_sessions_total[5m]) > 20
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps disconnecting from its peers and reconnecting"
      - alert: ChatroomMessagesMissed
        expr: increase(chatroom_missed_messages_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} lacks messages of its peers"
      - alert: ChatroomPeerLags
        expr: chatroom_lag_bytes > 1048576
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A peer of {{ $labels.instance }} reads more slowly than messages arrive"
      - alert: ChatroomNearlyFull
        expr: chatroom_used_bytes / chatroom_quota_bytes >= 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of a quota"
      - alert: ChatroomEntitiesStuck
        expr: max without (instance) (chatroom_entity_stuck) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} entities of {{ $labels.agent }} can't finish a call"
      - alert: ChatroomDeadLetters
        expr: max without (instance) (chatroom_entity_dead_letters) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} sends, timers or callbacks of {{ $labels.agent }} have failed"
      - alert: ChatroomDeadLettersEvicted
        expr: max without (instance) (delta(chatroom_entity_dead_letters_evicted[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.agent }} has no room for all its dead letters"
      - alert: ChatroomOutOfResources
        expr: increase(chatroom_starved_accepts_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no descriptors or threads left for new connections"
      - alert: ChatroomClientsNearLimit
        expr: chatroom_client_slots > 0.9 * chatroom_client_slots_limit
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has few connection slots left for clients"
      - alert: ChatroomClientsShed
        expr: increase(chatroom_clients_shed_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has disconnected clients to free memory"
      - alert: ChatroomCertificateEnds
        expr: chatroom_certificate_not_after_seconds - time() < 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"

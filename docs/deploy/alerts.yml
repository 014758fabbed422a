# Prometheus alerts. Scrape the --metrics of servers as the job `chatroom`, and those of `chatroom run`
# as `chatroom-app`. Probe the site as `chatroom-site`, as go-live/prometheus.yml does. The files
# *.test.yml test the alerts.
groups:
  - name: chatroom
    rules:
      - alert: ChatroomServerDown
        expr: up{job="chatroom"} == 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: Restart it. Its log says why it exited.
      - alert: ChatroomNoMajority
        expr: 2 * (1 + sum by (instance) (chatroom_peer_up unless chatroom_peer_removed)) <= 1 + count by (instance) (chatroom_peer_up unless chatroom_peer_removed)
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is not connected to a majority of its grid"
          description: Check the network first.
      - alert: ChatroomNoQuorum
        expr: chatroom_quorum == 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a quorum of voters"
          description: Run `chatroom status` to see which server is missing or has lost its files.
      - alert: ChatroomNotReady
        expr: chatroom_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not been ready for five minutes"
          description: Run `chatroom health` on its host to see why.
      # Uses the median, since a replica that keeps diverging looks healthy for a moment after each repair.
      - alert: ChatroomReplicaLacking
        expr: quantile_over_time(0.5, chatroom_lacking[10m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a replica that could not take over from its leader"
          description: Find the agent under `lacking` in `chatroom status --json`. If its results differ, finish its deploy, or make its handler deterministic.
      - alert: ChatroomPeerMissing
        expr: chatroom_peer_up == 0 unless chatroom_peer_removed
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not been connected to server {{ $labels.peer }} for a minute"
          description: Check that the peer has the same grid file, and the address that is listed there.
      - alert: ChatroomSessionsFlap
        expr: increase(chatroom_sessions_total[5m]) > 20
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps disconnecting from its peers and reconnecting"
          description: Raise --suspicion, or give the server more processor time.
      - alert: ChatroomMessagesMissed
        expr: increase(chatroom_missed_messages_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} lacks messages of its peers"
          description: The log names the sender. Raise --max-log if this server's chat log is full, or else the sender's --max-lag.
      - alert: ChatroomPeerLags
        expr: chatroom_lag_bytes > 1048576
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A peer of {{ $labels.instance }} reads more slowly than messages arrive"
          description: Find the slowest server or link from closed connections and processor time.
      - alert: ChatroomNearlyFull
        expr: chatroom_used_bytes / chatroom_quota_bytes >= 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of a quota"
          description: Delete data, or raise the quota. Send a chat `trim SIZE`.
      - alert: ChatroomDiskLow
        expr: chatroom_disk_free_bytes / chatroom_disk_size_bytes < 0.15
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} has only {{ $value | humanizePercentage }} free"
          description: Delete other files, such as old backups, or enlarge the disk. Writes are refused before the disk is full.
      - alert: ChatroomInodesLow
        expr: chatroom_disk_free_inodes / chatroom_disk_size_inodes < 0.15
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} has only {{ $value | humanizePercentage }} of its inodes free"
          description: Find folders with many files with `du --inodes`, and delete some. A server exits when it cannot create a file.
      # A state needs two and a half times its size, so writes stop while much of the disk is free.
      - alert: ChatroomStateOutgrowsDisk
        expr: chatroom_disk_state_bytes / (chatroom_disk_state_bytes + chatroom_disk_headroom_bytes) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of the state that its disk can hold"
          description: Delete data, or enlarge the disk.
      - alert: ChatroomWritesRefused
        expr: chatroom_disk_refuses_writes > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes for lack of disk space"
          description: Delete data, or free as much as `chatroom status` says.
      # Until a checkpoint fits, the log only grows.
      - alert: ChatroomMaintenanceLacksSpace
        expr: chatroom_disk_missing_bytes > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} needs {{ $value | humanize1024 }}B more free disk space to copy its data"
          description: Free that much, as docs/operating/recovery.md explains.
      - alert: ChatroomRewriteOverdue
        expr: chatroom_rewrite_pending_seconds > 3600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has been due to remove deleted data from its files for {{ $value | humanizeDuration }}"
          description: Check its disk space, and look for a stopped replica or a missing quorum in `chatroom status`.
      - alert: ChatroomMemoryLow
        expr: process_resident_memory_bytes / chatroom_memory_limit_bytes > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of the memory that it may have"
          description: Delete data, or give the server more memory, as docs/operating/sizing.md explains.
      - alert: ChatroomEntitiesStuck
        expr: max without (instance) (chatroom_entity_stuck) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} entities of {{ $labels.agent }} can't finish a call"
          description: List them with `chatroom entity keys --stuck`, and see docs/operating/repair.md.
      - alert: ChatroomDeadLetters
        expr: max without (instance) (chatroom_entity_dead_letters) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} sends, timers or callbacks of {{ $labels.agent }} have failed"
          description: Run them again or drop them, as docs/operating/repair.md shows.
      - alert: ChatroomDeadLettersEvicted
        expr: max without (instance) (delta(chatroom_entity_dead_letters_evicted[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.agent }} has no room for all its dead letters"
          description: Drop those that you don't need, or raise attrs.quota.
      - alert: ChatroomOutOfResources
        expr: increase(chatroom_starved_accepts_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no descriptors or threads left for new connections"
          description: Raise LimitNOFILE and TasksMax in the systemd unit.
      - alert: ChatroomClientsNearLimit
        expr: chatroom_client_slots > 0.9 * chatroom_client_slots_limit
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has few connection slots left for clients"
          description: Raise --max-clients, or spread the clients over more servers.
      - alert: ChatroomClientsShed
        expr: increase(chatroom_clients_shed_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has disconnected clients to free memory"
          description: Raise --max-client-memory, or spread the clients over more servers.
      - alert: ChatroomCertificateEnds
        expr: chatroom_certificate_not_after_seconds - time() < 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: Renew it with `chatroom cert node GRID ID --renew`.
      # This comes earlier, since all certificates have to be issued again.
      - alert: ChatroomAuthorityEnds
        expr: chatroom_authority_not_after_seconds - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: "An authority that {{ $labels.instance }} trusts expires in {{ $value | humanizeDuration }}"
          description: Change the authority, as docs/operating/tls.md shows, and remove the old one.
      - alert: ChatroomSupervisorCertificateEnds
        expr: chatroom_supervisor_certificate_not_after_seconds - time() < 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The admin certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: Its calls will stop then. Renew it with `chatroom cert client GRID admin --renew`.
      - alert: ChatroomGatewayCertificateEnds
        expr: chatroom_gateway_certificate_not_after_seconds - time() < 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The HTTPS certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: Replace the files of --http-cert and --http-key, or for port 443 those of nginx.
      # A server that no longer serves the backups does not learn of a renewal.
      - alert: ChatroomBackupCertificateEnds
        expr: >-
          chatroom_backup_certificate_not_after_seconds - time() < 7 * 86400
          and time() - chatroom_backup_last_success_seconds < 26 * 3600
        labels: {severity: warning}
        annotations:
          summary: "The certificate that takes backups expires in {{ $value | humanizeDuration }}"
          description: Renew it with `chatroom cert client GRID admin --renew`, and take a backup.
      # Only one server knows of a backup, until it restarts. With several grids, add their label to `by`.
      - alert: ChatroomBackupMissing
        expr: time() - max by (job) (max_over_time(chatroom_backup_last_success_seconds[26h])) > 26 * 3600
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "No backup has succeeded in the last 26 hours"
          description: Read the log of the job that runs `chatroom backup`, or set one up.
      # The wait is longer than the range, so a single burst does not alert.
      - alert: ChatroomBacklogGrows
        expr: >-
          max without (instance) (
            chatroom_entity_calls + chatroom_entity_tasks > 100
            and deriv(chatroom_entity_calls[10m]) + deriv(chatroom_entity_tasks[10m]) > 0
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} calls or tasks of {{ $labels.agent }} are pending, and their number keeps growing"
          description: Look for a slow key with `chatroom entity keys --busy`. Raise --workers, or the task's concurrency.
      - alert: ChatroomSupervisorDown
        expr: up{job="chatroom-app"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The supervisor {{ $labels.instance }} does not answer"
          description: Restart it. Its log says why it exited.
      - alert: ChatroomSiteDown
        expr: probe_success{job="chatroom-site"} == 0 or up{job="chatroom-site"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A visit to the site at {{ $labels.instance }} fails"
          description: Try it with curl, and read nginx's error log. If curl succeeds, check prometheus-blackbox-exporter.
      - alert: ChatroomSiteCertificateEnds
        expr: probe_ssl_earliest_cert_expiry{job="chatroom-site"} - time() < 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The site's certificate at {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: Replace site.pem and site.key, and configure the hosts again.
      # Event streams are refused from seven eighths on.
      - alert: ChatroomGatewayNearLimit
        expr: chatroom_http_connections > 0.75 * chatroom_http_max_connections
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The gateway {{ $labels.instance }} has few connections left for open pages"
          description: Spread the visitors over more hosts, or raise --http-max-connections and the proxy's limit.
      - alert: ChatroomRequestsFail
        expr: >-
          sum by (instance) (rate(chatroom_http_requests_total{route!="health", status=~"5.."}[5m]))
          / sum by (instance) (rate(chatroom_http_requests_total{route!="health"}[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} fails {{ $value | humanizePercentage }} of its HTTP requests"
          description: The dashboard shows the handlers that fail, and the log says why.

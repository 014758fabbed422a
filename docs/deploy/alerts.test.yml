# promtool test rules docs/deploy/alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 10s
tests:
  - name: Two of three servers are gone
    interval: 10s
    input_series:
      - {series: 'chatroom_peer_up{instance="a", peer="1"}', values: "1x3 0x20"}
      - {series: 'chatroom_peer_up{instance="a", peer="2"}', values: "1x6 0x20"}
    alert_rule_test:
      - {eval_time: 50s, alertname: ChatroomNoMajority, exp_alerts: []}
      - eval_time: 90s
        alertname: ChatroomNoMajority
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: a is not connected to a majority of its grid
              description: Check the network first.
      - eval_time: 110s
        alertname: ChatroomPeerMissing
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, peer: "1"}
            exp_annotations:
              summary: a has not been connected to server 1 for a minute
              description: Check that the peer has the same grid file, and the address that is listed there.
  - name: One server runs short of inodes, and another only for a moment
    interval: 1m
    input_series:
      - {series: 'chatroom_disk_free_inodes{instance="a"}', values: "10x10"}
      - {series: 'chatroom_disk_free_inodes{instance="b"}', values: "50x5 10 50x4"}
      - {series: 'chatroom_disk_size_inodes{instance="a"}', values: "100x10"}
      - {series: 'chatroom_disk_size_inodes{instance="b"}', values: "100x10"}
    alert_rule_test:
      - eval_time: 6m
        alertname: ChatroomInodesLow
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The disk of a has only 10% of its inodes free
              description: Find folders with many files with `du --inodes`, and delete some. A server exits when it cannot create a file.
  - name: One server runs short of disk space and memory, and another only for a moment
    interval: 1m
    input_series:
      - {series: 'chatroom_disk_free_bytes{instance="a"}', values: "10x10"}
      - {series: 'chatroom_disk_free_bytes{instance="b"}', values: "50x4 10 50x5"}
      - {series: 'chatroom_disk_size_bytes{instance="a"}', values: "100x10"}
      - {series: 'chatroom_disk_size_bytes{instance="b"}', values: "100x10"}
      - {series: 'chatroom_disk_missing_bytes{instance="a"}', values: "3145728x10"}
      - {series: 'chatroom_disk_missing_bytes{instance="b"}', values: "0x5 1024 0x4"}
      - {series: 'chatroom_disk_state_bytes{instance="a"}', values: "36x10"}
      - {series: 'chatroom_disk_state_bytes{instance="b"}', values: "30x10"}
      - {series: 'chatroom_disk_headroom_bytes{instance="a"}', values: "4x10"}
      - {series: 'chatroom_disk_headroom_bytes{instance="b"}', values: "10x10"}
      - {series: 'chatroom_disk_refuses_writes{instance="a"}', values: "1x10"}
      - {series: 'chatroom_disk_refuses_writes{instance="b"}', values: "0x5 1 0x4"}
      - {series: 'chatroom_rewrite_pending_seconds{instance="a"}', values: "3300+60x10"}
      - {series: 'chatroom_rewrite_pending_seconds{instance="b"}', values: "0x5 60 0x4"}
      - {series: 'process_resident_memory_bytes{instance="a"}', values: "90x10"}
      - {series: 'process_resident_memory_bytes{instance="b"}', values: "30x5 90 30x4"}
      - {series: 'chatroom_memory_limit_bytes{instance="a"}', values: "100x10"}
      - {series: 'chatroom_memory_limit_bytes{instance="b"}', values: "100x10"}
    alert_rule_test:
      - eval_time: 6m
        alertname: ChatroomDiskLow
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The disk of a has only 10% free
              description: Delete other files, such as old backups, or enlarge the disk. Writes are refused before the disk is full.
      - eval_time: 6m
        alertname: ChatroomStateOutgrowsDisk
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: a has 90% of the state that its disk can hold
              description: Delete data, or enlarge the disk.
      - eval_time: 6m
        alertname: ChatroomWritesRefused
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: a refuses writes for lack of disk space
              description: Delete data, or free as much as `chatroom status` says.
      - eval_time: 6m
        alertname: ChatroomMaintenanceLacksSpace
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: a needs 3MiB more free disk space to copy its data
              description: Free that much, as docs/operating/recovery.md explains.
      - {eval_time: 5m, alertname: ChatroomRewriteOverdue, exp_alerts: []}
      - eval_time: 6m
        alertname: ChatroomRewriteOverdue
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: a has been due to remove deleted data from its files for 1h 1m 0s
              description: Check its disk space, and look for a stopped replica or a missing quorum in `chatroom status`.
      - eval_time: 6m
        alertname: ChatroomMemoryLow
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: a uses 90% of the memory that it may have
              description: Delete data, or give the server more memory, as docs/operating/sizing.md explains.
  - name: Clients fill a server
    interval: 10s
    input_series:
      - {series: 'chatroom_client_slots{instance="a"}', values: "90x6 91x20"}
      - {series: 'chatroom_client_slots_limit{instance="a"}', values: "100x26"}
      - {series: 'chatroom_clients_shed_total{instance="a"}', values: "0x6 3x20"}
    alert_rule_test:
      - {eval_time: 60s, alertname: ChatroomClientsNearLimit, exp_alerts: []}
      - eval_time: 3m
        alertname: ChatroomClientsNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: a has few connection slots left for clients
              description: Raise --max-clients, or spread the clients over more servers.
      - eval_time: 3m
        alertname: ChatroomClientsShed
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: a has disconnected clients to free memory
              description: Raise --max-client-memory, or spread the clients over more servers.
  - name: Two of three servers lost their files, so the links are up but nothing can be decided
    interval: 10s
    input_series:
      - {series: 'chatroom_peer_up{instance="a", peer="1"}', values: "1x40"}
      - {series: 'chatroom_peer_up{instance="a", peer="2"}', values: "1x40"}
      - {series: 'chatroom_quorum{instance="a"}', values: "1x3 0x40"}
      - {series: 'chatroom_ready{instance="a"}', values: "1x3 0x40"}
    alert_rule_test:
      - {eval_time: 40s, alertname: ChatroomNoQuorum, exp_alerts: []}
      - {eval_time: 60s, alertname: ChatroomNoMajority, exp_alerts: []}
      - eval_time: 60s
        alertname: ChatroomNoQuorum
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: a cannot reach a quorum of voters
              description: Run `chatroom status` to see which server is missing or has lost its files.
      - {eval_time: 5m, alertname: ChatroomNotReady, exp_alerts: []}
      - eval_time: 6m
        alertname: ChatroomNotReady
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: a has not been ready for five minutes
              description: Run `chatroom health` on its host to see why.
  - name: A replica that keeps diverging alerts, and a restart does not
    interval: 1m
    input_series:
      - {series: 'chatroom_lacking{instance="a"}', values: "1 1 1 0 1 1 1 0 1 1 1"}
      - {series: 'chatroom_lacking{instance="b"}', values: "0 0 0 256 0 0 0 0 0 0 0"}
    alert_rule_test:
      - eval_time: 10m
        alertname: ChatroomReplicaLacking
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: a has a replica that could not take over from its leader
              description: Find the agent under `lacking` in `chatroom status --json`. If its results differ, finish its deploy, or make its handler deterministic.
  - name: A removed server is not missed
    interval: 10s
    input_series:
      - {series: 'chatroom_peer_up{instance="a", peer="1"}', values: "0x20"}
      - {series: 'chatroom_peer_removed{instance="a", peer="1"}', values: "1x20"}
    alert_rule_test:
      - {eval_time: 2m, alertname: ChatroomNoMajority, exp_alerts: []}
      - {eval_time: 2m, alertname: ChatroomPeerMissing, exp_alerts: []}
  - name: Half of a grid of two is no majority
    interval: 10s
    input_series:
      - {series: 'chatroom_peer_up{instance="a", peer="1"}', values: "0x6"}
    alert_rule_test:
      - eval_time: 30s
        alertname: ChatroomNoMajority
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: a is not connected to a majority of its grid
              description: Check the network first.
  - name: Missed messages, a certificate with a day left
    interval: 10s
    input_series:
      - {series: 'chatroom_missed_messages_total{instance="a"}', values: "0x6 1+1x20"}
      - {series: 'chatroom_certificate_not_after_seconds{instance="a"}', values: "86460x20"}
    alert_rule_test:
      - {eval_time: 50s, alertname: ChatroomMessagesMissed, exp_alerts: []}
      - eval_time: 100s
        alertname: ChatroomMessagesMissed
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: "a lacks messages of its peers"
              description: The log names the sender. Raise --max-log if this server's chat log is full, or else the sender's --max-lag.
      - eval_time: 60s
        alertname: ChatroomCertificateEnds
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The certificate of a expires in 1d 0h 0m 0s
              description: Renew it with `chatroom cert node GRID ID --renew`.
  - name: A server that does not answer, sessions that never last, a slow peer
    interval: 10s
    input_series:
      - {series: 'up{job="chatroom", instance="a"}', values: "0x20"}
      - {series: 'chatroom_sessions_total{instance="a"}', values: "0+2x40"}
      - {series: 'chatroom_lag_bytes{instance="a"}', values: "2000000x20"}
      - {series: 'chatroom_starved_accepts_total{instance="a"}', values: "0+1x40"}
    alert_rule_test:
      - eval_time: 1m
        alertname: ChatroomServerDown
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: chatroom}
            exp_annotations:
              summary: a does not answer
              description: Restart it. Its log says why it exited.
      - eval_time: 5m
        alertname: ChatroomSessionsFlap
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: a keeps disconnecting from its peers and reconnecting
              description: Raise --suspicion, or give the server more processor time.
      - eval_time: 2m
        alertname: ChatroomPeerLags
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: A peer of a reads more slowly than messages arrive
              description: Find the slowest server or link from closed connections and processor time.
      - eval_time: 5m
        alertname: ChatroomOutOfResources
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: a has no descriptors or threads left for new connections
              description: Raise LimitNOFILE and TasksMax in the systemd unit.
  - name: One of two shards nears its quota
    interval: 10s
    input_series:
      - {series: 'chatroom_used_bytes{instance="a", agent="store/0"}', values: "790x20"}
      - {series: 'chatroom_used_bytes{instance="a", agent="store/1"}', values: "800x20"}
      - {series: 'chatroom_quota_bytes{instance="a", agent="store/0"}', values: "1000x20"}
      - {series: 'chatroom_quota_bytes{instance="a", agent="store/1"}', values: "1000x20"}
    alert_rule_test:
      - eval_time: 2m
        alertname: ChatroomNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, agent: store/1}
            exp_annotations:
              summary: a has used 80% of a quota
              description: Delete data, or raise the quota. Send a chat `trim SIZE`.
  - name: Dead letters appear, and later some are evicted
    interval: 1m
    input_series:
      - {series: 'chatroom_entity_dead_letters{instance="a", agent="Account/0"}', values: "0 3x10"}
      - {series: 'chatroom_entity_dead_letters_evicted{instance="a", agent="Account/0"}', values: "0x5 1x5"}
    alert_rule_test:
      - eval_time: 2m
        alertname: ChatroomDeadLetters
        exp_alerts:
          - exp_labels: {severity: warning, agent: Account/0}
            exp_annotations:
              summary: "3 sends, timers or callbacks of Account/0 have failed"
              description: Run them again or drop them, as docs/operating/repair.md shows.
      - eval_time: 2m
        alertname: ChatroomDeadLettersEvicted
      - eval_time: 8m
        alertname: ChatroomDeadLettersEvicted
        exp_alerts:
          - exp_labels: {severity: critical, agent: Account/0}
            exp_annotations:
              summary: Account/0 has no room for all its dead letters
              description: Drop those that you don't need, or raise attrs.quota.
  - name: Entities are stuck on both replicas of a shard
    interval: 1m
    input_series:
      - {series: 'chatroom_entity_stuck{instance="a", agent="Account/0"}', values: "2x10"}
      - {series: 'chatroom_entity_stuck{instance="b", agent="Account/0"}', values: "2x10"}
    alert_rule_test:
      - eval_time: 6m
        alertname: ChatroomEntitiesStuck
        exp_alerts:
          - exp_labels: {severity: warning, agent: Account/0}
            exp_annotations:
              summary: 2 entities of Account/0 can't finish a call
              description: List them with `chatroom entity keys --stuck`, and see docs/operating/repair.md.
  - name: Certificates near their end, and are renewed
    interval: 1m
    input_series:
      - {series: 'chatroom_authority_not_after_seconds{instance="a"}', values: "86460x1 31536000x2"}
      - {series: 'chatroom_supervisor_certificate_not_after_seconds{instance="a"}', values: "86460x1 31536000x2"}
      - {series: 'chatroom_gateway_certificate_not_after_seconds{instance="a"}', values: "86460x1 31536000x2"}
    alert_rule_test:
      - eval_time: 1m
        alertname: ChatroomAuthorityEnds
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: An authority that a trusts expires in 1d 0h 0m 0s
              description: Change the authority, as docs/operating/tls.md shows, and remove the old one.
      - {eval_time: 2m, alertname: ChatroomAuthorityEnds, exp_alerts: []}
      - eval_time: 1m
        alertname: ChatroomSupervisorCertificateEnds
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The admin certificate of a expires in 1d 0h 0m 0s
              description: Its calls will stop then. Renew it with `chatroom cert client GRID admin --renew`.
      - {eval_time: 2m, alertname: ChatroomSupervisorCertificateEnds, exp_alerts: []}
      - eval_time: 1m
        alertname: ChatroomGatewayCertificateEnds
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The HTTPS certificate of a expires in 1d 0h 0m 0s
              description: Replace the files of --http-cert and --http-key, or for port 443 those of nginx.
      - {eval_time: 2m, alertname: ChatroomGatewayCertificateEnds, exp_alerts: []}
  - name: A supervisor is down, one gateway fails calls, and another only its probes
    interval: 1m
    input_series:
      - {series: 'up{job="chatroom-app", instance="c"}', values: "0x15"}
      - {series: 'chatroom_http_requests_total{instance="a", route="call", status="200"}', values: "0+60x15"}
      - {series: 'chatroom_http_requests_total{instance="a", route="call", status="503"}', values: "0+60x15"}
      - {series: 'chatroom_http_requests_total{instance="b", route="call", status="403"}', values: "0+60x15"}
      - {series: 'chatroom_http_requests_total{instance="b", route="health", status="503"}', values: "0+60x15"}
    alert_rule_test:
      - eval_time: 2m
        alertname: ChatroomSupervisorDown
        exp_alerts:
          - exp_labels: {severity: warning, job: chatroom-app, instance: c}
            exp_annotations:
              summary: The supervisor c does not answer
              description: Restart it. Its log says why it exited.
      - eval_time: 15m
        alertname: ChatroomRequestsFail
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: a fails 50% of its HTTP requests
              description: The dashboard shows the handlers that fail, and the log says why.

# Alert rules for Prometheus. List this file under rule_files.
groups:
  - name: crescando
    rules:
      - alert: CrescandoNoLeader
        expr: absent(crescando_router_is_leader == 1)
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "No router leads the cluster. Run crescando status."}
      - alert: CrescandoRangeUnavailable
        expr: crescando_cluster_unavailable_ranges > 0
        labels: {severity: critical}
        annotations: {summary: "Some rows have no live replica. Start the storage nodes that have stopped."}
      - alert: CrescandoReplicasDiffer
        expr: crescando_cluster_differing_tables > 0
        labels: {severity: critical}
        annotations: {summary: "The replicas of a table differ, and no majority decides."}
      - alert: CrescandoMemoryFull
        expr: crescando_memory_full == 1
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.node }} refuses inserts. Delete rows, or add a host."}
      - alert: CrescandoDiskFailing
        expr: crescando_disk_failing == 1
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.node }} cannot write to its disk."}
      - alert: CrescandoUnderReplicated
        expr: crescando_cluster_under_replicated_ranges > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Some rows lack replicas. Stop no other storage node."}
      - alert: CrescandoMemoryShort
        expr: crescando_memory_used_bytes / crescando_memory_limit_bytes > 0.7
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.node }} is nearly full."}
      - alert: CrescandoDiskShort
        expr: crescando_disk_free_bytes / crescando_disk_size_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Less than a tenth of the disk of {{ $labels.node }} is free."}
      - alert: CrescandoLinkFailing
        expr: crescando_link_failing == 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.node }} cannot connect to {{ $labels.peer }}."}
      - alert: CrescandoFaultyNode
        expr: crescando_cluster_faulty_node == 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.node }} is slow or wrong: {{ $labels.cause }}."}
      - alert: CrescandoCertificateExpiring
        expr: crescando_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        labels: {severity: warning}
        annotations: {summary: "The certificate of {{ $labels.node }} expires soon. Run crescando certs rotate."}
      - alert: CrescandoBackupOld
        expr: min(crescando_backup_age_seconds) > 26 * 3600 or absent_over_time(crescando_backup_age_seconds[26h])
        labels: {severity: warning}
        annotations: {summary: "No backup has been completed for more than a day."}
      - alert: CrescandoUpgradePending
        expr: crescando_upgrade_pending == 1
        for: 1d
        labels: {severity: warning}
        annotations: {summary: "An upgrade has not been finalized."}

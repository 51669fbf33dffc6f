# Prometheus alert rules. Scrape all servers of a cluster as the job "agentdrive".
groups:
  - name: agentdrive
    rules:
      - alert: AgentDriveServerDown
        expr: up{job="agentdrive"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer. Start it before another server fails."
      - alert: AgentDriveNoLeader
        expr: max by (job, group) (agentdrive_raft_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Raft group {{ $labels.group }} has no leader. Start a majority of the metadata servers."
      - alert: AgentDriveFollowerUnreachable
        expr: agentdrive_raft_follower_unreachable == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The leader cannot reach metadata server {{ $labels.follower }}. Check the network and --peers."
      - alert: AgentDriveFollowerLagging
        expr: agentdrive_raft_follower_lag_entries > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Metadata server {{ $labels.follower }} is behind its leader. Check its disk and network."
      - alert: AgentDriveWriteLogUnrecovered
        expr: agentdrive_write_logs_unrecovered > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A volume cannot be attached, and backups fail. Run agentdrive status."
      - alert: AgentDriveReplicasDiffer
        expr: agentdrive_raft_digest_mismatches > 0
        labels: {severity: critical}
        annotations:
          summary: "Replicas of group {{ $labels.group }} hold different state. Run agentdrive status."
      - alert: AgentDriveRepairBacklog
        expr: max by (job, group) (min_over_time(agentdrive_repair_backlog_copies[15m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Blocks of group {{ $labels.group }} lack copies. Do not stop another chunk server."
      - alert: AgentDriveBlocksLost
        expr: agentdrive_repair_lost_blocks > 0
        labels: {severity: critical}
        annotations:
          summary: "Blocks of group {{ $labels.group }} have no intact copy. Run agentdrive status."
      - alert: AgentDriveBucketRefusesReads
        expr: increase(agentdrive_bucket_refusals_total[10m]) > 0 or (agentdrive_bucket_refusals_total unless agentdrive_bucket_refusals_total offset 10m)
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.bucket }} refuses the reads of {{ $labels.instance }} with {{ $labels.error }}. Check that server's credentials."
      - alert: AgentDriveMetadataOutdated
        expr: max by (job, group) (agentdrive_meta_rolled_back) == 1
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} has lost recent changes and deletes nothing. Run agentdrive status."
      - alert: AgentDriveScrubErrors
        expr: increase(agentdrive_scrub_errors_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} found damaged blocks. Check its disk."
      - alert: AgentDriveChunkDiskNearlyFull
        expr: agentdrive_store_free_bytes / (agentdrive_store_free_bytes + agentdrive_store_used_bytes) < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has less than 10% free space. Delete data or enlarge the disk."
      - alert: AgentDriveMetadataDiskNearlyFull
        expr: agentdrive_meta_disk_free_bytes < 2 * 1024^3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has less than 2 GiB of free space. Delete data or enlarge the disk."
      - alert: AgentDriveDiskFull
        expr: agentdrive_store_full == 1 or agentdrive_meta_disk_low == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses new data. Delete data or enlarge the disk."
      - alert: AgentDriveDiskHung
        expr: agentdrive_meta_disk_hung == 1 or agentdrive_store_disk_hung == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} does not complete writes. Check it and the kernel's log."
      - alert: AgentDriveWriteLogLost
        expr: agentdrive_write_logs_lost > 0
        labels: {severity: critical}
        annotations:
          summary: "A mount that ended has lost its last synced writes. The log of {{ $labels.instance }} names the mount."

# Prometheus alerts for the job "weft" in prometheus.yml. To test them:
#   promtool test rules alerts_test.yml
groups:
  - name: weft
    rules:
      - alert: WeftRouterDown
        expr: up{job="weft"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is not serving metrics"
          description: >-
            The router or its host is down. If the host is up, run weft doctor there. Container traffic
            continues without the router, but mesh names do not resolve on that host.

      - alert: WeftHostDown
        expr: max by (peer, name) (weft_peer_up) == 0 unless on (peer) weft_info # weft_info proves that it is running
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.name }} is unreachable from all hosts"
          description: >-
            Its containers no longer resolve. Restart the host, and they keep their addresses. If it is
            permanently lost, run on another host: weft rmpeer {{ $labels.name }}

      - alert: WeftPathDown
        expr: weft_peer_up == 0 and on (peer) (max by (peer) (weft_peer_up) == 1 or max by (peer) (weft_info))
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $labels.name }}, which is running"
          description: >-
            Check that TCP and UDP port 6783 are open between them. Run on {{ $labels.instance }}: weft doctor
            {{ $labels.name }}

      - alert: WeftPathSlow
        expr: >-
          weft_peer_round_trip_seconds > 0.02
          and weft_peer_round_trip_seconds > 3 * quantile_over_time(0.5, weft_peer_round_trip_seconds[1d:10m])
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "RTT from {{ $labels.instance }} to {{ $labels.name }} is {{ $value | humanizeDuration }}, over three times its median"
          description: >-
            Run weft ping {{ $labels.name }} on {{ $labels.instance }} to see whether the path is relayed. If it
            is direct, look for a congested link.

      - alert: WeftPathLossy
        expr: avg_over_time(weft_peer_packet_loss_ratio[15m]) > 0.03 and weft_peer_packet_loss_ratio
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Packet loss from {{ $labels.instance }} to {{ $labels.name }} is {{ $value | humanizePercentage }}"
          description: >-
            Run weft status connections on {{ $labels.instance }}. On a direct path, look for a congested or
            faulty link. On a relayed path, the relay may be overloaded.

      - alert: WeftNotice
        expr: weft_notices > 0
        for: 15m # a notice outlasts its cause by ten minutes
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has notices"
          description: >-
            Run weft status on that host to see each problem and its fix.

      - alert: WeftPacketsDropped
        expr: sum by (instance, reason) (rate(weft_dropped_packets_total[5m])) > 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} drops {{ $value | humanize }} packets a second: {{ $labels.reason }}"
          description: >-
            docs/metrics.md explains the reasons. A common cause is a client that caches an old address instead
            of resolving the name again.

      # increase() misses the first event, because the counter only appears with it.
      - alert: WeftMemberRejected
        expr: >-
          increase(weft_mesh_rejected_total[10m]) > 0
          or (weft_mesh_rejected_total unless weft_mesh_rejected_total offset 10m) and on (instance) up offset 10m == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} rejects messages from {{ or $labels.name \"a member\" }}: {{ $labels.reason }}"
          description: >-
            docs/metrics.md explains the reasons. With invalid, fork or key, the host may be compromised. If it
            is, run on another host: weft evict {{ $labels.name }}

      - alert: WeftStateNotSaved
        expr: >-
          increase(weft_mesh_events_total{event="store_failed"}[10m]) > 0
          or (weft_mesh_events_total{event="store_failed"} unless weft_mesh_events_total offset 10m) and on (instance) up offset 10m == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot write its state file"
          description: >-
            The host cannot allocate addresses. Check df -h /var/lib/weft and weft logs, then free space or
            replace the disk.

      - alert: WeftNameServerFails
        expr: >-
          rate(weft_mesh_events_total{event="dns_failed"}[5m])
          > ignoring (event) 0.1 * rate(weft_mesh_events_total{event="dns_queries"}[5m])
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Over 10% of DNS queries fail on {{ $labels.instance }}"
          description: >-
            Upstream DNS servers are not responding. weft status on that host lists them: test them with dig.

      - alert: WeftAddressesRunOut
        expr: sum(weft_ipam_active_ips) > 0.9 * max(sum by (instance) (weft_ipam_owned_ips))
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "Over 90% of the mesh's addresses are in use"
          description: >-
            Check weft status ipam. Remove unused containers, and dead hosts with weft rmpeer. A larger range
            requires a new mesh.

      - alert: WeftQuorumAtRisk
        expr: weft_ipam_reachable_voters <= floor(weft_ipam_voters / 2) + 1 and weft_ipam_reachable_voters < weft_ipam_voters
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reaches only {{ $value }} voters: the IPAM quorum is lost or has no margin"
          description: >-
            Without a quorum, dead hosts cannot be removed. weft status on that host names the unreachable
            voters. Restart them. If they are gone for good, remove them while there is a quorum: weft rmpeer HOST

      - alert: WeftReachableSpaceLow
        expr: weft_ipam_reachable_ips < on (instance) 0.1 * sum by (instance) (weft_ipam_owned_ips)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Hosts that {{ $labels.instance }} cannot reach own over 90% of the address range"
          description: >-
            New hosts and networks may get no addresses. weft status ipam on that host names the owners.
            Restart them, or remove them if they are gone for good: weft rmpeer HOST

  # Copy this rule for each service that must run, and replace db and weft with the service and network labels of its
  # weft_service_healthy_replicas. The rule is silent for a service that Prometheus has never seen.
  - name: services
    rules:
      - alert: WeftServiceDown
        # max_over_time bridges the short runs of a crash loop.
        # The second line keeps the rule silent in a mesh without this service.
        # The third covers a host that Prometheus reaches, but other hosts do not.
        expr: >-
          max_over_time(absent(weft_service_healthy_replicas{service="db",network="weft"})[2m:15s])
          and on (service, network) last_over_time(weft_service_healthy_replicas{service="db",network="weft"}[30d])
          or max by (service, network) (weft_service_down{service="db",network="weft"})
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.service }} has no healthy, reachable replica on the network {{ $labels.network }}"
          description: Run weft services --all on any host to see where it ran.

# Unit tests for alerts.yml. Run: promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: host3 has died, and host1 does not reach host4
    interval: 1m
    input_series:
      - { series: 'up{job="weft", instance="host1"}', values: "1x20" }
      - { series: 'up{job="weft", instance="host3"}', values: "1x4 0x15" }
      - { series: 'weft_peer_up{instance="host1", peer="b", name="host2"}', values: "1x20" }
      - { series: 'weft_peer_up{instance="host1", peer="c", name="host3"}', values: "1x4 0x15" }
      - { series: 'weft_peer_up{instance="host1", peer="d", name="host4"}', values: "0x20" }
      - { series: 'weft_peer_up{instance="host2", peer="c", name="host3"}', values: "1x4 0x15" }
      - { series: 'weft_peer_up{instance="host2", peer="d", name="host4"}', values: "1x20" }
      - { series: 'weft_peer_up{instance="host1", peer="e", name="host5"}', values: "0x20" } # running but unreachable
      - { series: 'weft_info{instance="host5", peer="e", name="host5"}', values: "1x20" }
    promql_expr_test:
      - eval_time: 4m
        expr: ALERTS{alertstate="firing"}
      - eval_time: 15m
        expr: count by (alertname, instance, name) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="WeftHostDown", name="host3"}', value: 1 }
          - { labels: '{alertname="WeftPathDown", instance="host1", name="host4"}', value: 1 }
          - { labels: '{alertname="WeftPathDown", instance="host1", name="host5"}', value: 1 }
          - { labels: '{alertname="WeftRouterDown", instance="host3"}', value: 1 }

  - name: one of two paths becomes slow; a path that is always slow does not alert
    interval: 1m
    input_series:
      - { series: 'weft_peer_round_trip_seconds{instance="host1", peer="b", name="host2"}', values: "0.01x60 0.09x20" }
      - { series: 'weft_peer_round_trip_seconds{instance="host1", peer="c", name="host3"}', values: "0.2x80" }
      - { series: 'weft_peer_round_trip_seconds{instance="host1", peer="d", name="host4"}', values: "0.001x60 0.01x20" }
    promql_expr_test:
      - eval_time: 80m
        expr: count by (alertname, name) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="WeftPathSlow", name="host2"}', value: 1 }]

  - name: figures that stand for trouble on a host
    interval: 1m
    input_series:
      - { series: 'weft_notices{instance="host1"}', values: "2x60" }
      - { series: 'weft_notices{instance="host2"}', values: "0x60" }
      - { series: 'weft_peer_packet_loss_ratio{instance="host1", peer="b", name="host2"}', values: "0 0.2x60" }
      - { series: 'weft_peer_packet_loss_ratio{instance="host2", peer="a", name="host1"}', values: "0.2 0x60" }
      - { series: 'weft_dropped_packets_total{instance="host1", reason="tunnel full"}', values: "0+600x60" }
      - { series: 'weft_dropped_packets_total{instance="host2", reason="tunnel full"}', values: "0+6x60" }
      - { series: 'weft_mesh_events_total{instance="host1", event="dns_queries"}', values: "0+600x60" }
      - { series: 'weft_mesh_events_total{instance="host1", event="dns_failed"}', values: "0+300x60" }
      - { series: 'weft_mesh_events_total{instance="host2", event="dns_queries"}', values: "0+600x60" }
      - { series: 'weft_mesh_events_total{instance="host2", event="dns_failed"}', values: "0+6x60" }
    promql_expr_test:
      - eval_time: 30m
        expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="WeftNameServerFails", instance="host1"}', value: 1 }
          - { labels: '{alertname="WeftNotice", instance="host1"}', value: 1 }
          - { labels: '{alertname="WeftPacketsDropped", instance="host1"}', value: 1 }
          - { labels: '{alertname="WeftPathLossy", instance="host1"}', value: 1 }

  - name: the first event counts, and old ones do not
    interval: 1m
    input_series:
      - { series: 'up{job="weft", instance="host1"}', values: "1x60" }
      - { series: 'up{job="weft", instance="host9"}', values: "_x20 1x40" } # asked for the first time
      - { series: 'weft_mesh_events_total{instance="host9", event="store_failed"}', values: "_x20 1x40" }
      - { series: 'weft_mesh_events_total{instance="host1", event="store_failed"}', values: "_x20 1x40" }
      - { series: 'weft_mesh_rejected_total{instance="host1", peer="b", name="host2", reason="fork"}', values: "_x20 1x20 2x20" }
    promql_expr_test:
      - eval_time: 25m
        expr: count by (alertname, instance, reason) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="WeftMemberRejected", instance="host1", reason="fork"}', value: 1 }
          - { labels: '{alertname="WeftStateNotSaved", instance="host1"}', value: 1 }
      - eval_time: 35m
        expr: ALERTS{alertstate="firing"}
      - eval_time: 45m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="WeftMemberRejected"}', value: 1 }]

  - name: the mesh has 100 addresses, of which 95 are in use
    interval: 1m
    input_series:
      - { series: 'weft_ipam_owned_ips{instance="host1", peer="a", name="host1"}', values: "50x90" }
      - { series: 'weft_ipam_owned_ips{instance="host1", peer="b", name="host2"}', values: "50x90" }
      - { series: 'weft_ipam_owned_ips{instance="host2", peer="a", name="host1"}', values: "50x90" }
      - { series: 'weft_ipam_owned_ips{instance="host2", peer="b", name="host2"}', values: "50x90" }
      - { series: 'weft_ipam_active_ips{instance="host1"}', values: "50x90" }
      - { series: 'weft_ipam_active_ips{instance="host2"}', values: "35x19 45x70" }
    promql_expr_test:
      - eval_time: 19m
        expr: ALERTS
      - eval_time: 85m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="WeftAddressesRunOut"}', value: 1 }]

  - name: host1 misses a voter that owns most of the range; host2 and host3 have no such problem
    interval: 1m
    input_series:
      - { series: 'weft_ipam_voters{instance="host1"}', values: "3x20" }
      - { series: 'weft_ipam_reachable_voters{instance="host1"}', values: "2x20" }
      - { series: 'weft_ipam_voters{instance="host2"}', values: "5x20" }
      - { series: 'weft_ipam_reachable_voters{instance="host2"}', values: "4x20" }
      - { series: 'weft_ipam_voters{instance="host3"}', values: "2x20" }
      - { series: 'weft_ipam_reachable_voters{instance="host3"}', values: "2x20" }
      - { series: 'weft_ipam_owned_ips{instance="host1", peer="a", name="host1"}', values: "256x20" }
      - { series: 'weft_ipam_owned_ips{instance="host1", peer="d", name="host4"}', values: "65280x20" }
      - { series: 'weft_ipam_reachable_ips{instance="host1"}', values: "256x20" }
      - { series: 'weft_ipam_owned_ips{instance="host2", peer="d", name="host4"}', values: "65280x20" }
      - { series: 'weft_ipam_reachable_ips{instance="host2"}', values: "65280x20" }
    promql_expr_test:
      - eval_time: 15m
        expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="WeftQuorumAtRisk", instance="host1"}', value: 1 }
          - { labels: '{alertname="WeftReachableSpaceLow", instance="host1"}', value: 1 }

  - name: db stops for ten minutes, while a db on another network keeps running
    interval: 1m
    input_series:
      - series: 'weft_service_healthy_replicas{instance="host1", service="db", network="weft"}'
        values: "1x9 stale _x9 1x10"
      - { series: 'weft_service_healthy_replicas{instance="host1", service="db", network="staging"}', values: "1x30" }
    promql_expr_test:
      - eval_time: 12m
        expr: ALERTS{alertstate="firing"}
      - eval_time: 15m
        expr: count by (alertname, service, network) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="WeftServiceDown", service="db", network="weft"}', value: 1 }]
      - eval_time: 25m
        expr: ALERTS

  - name: db is healthy, but other hosts cannot reach its host
    interval: 1m
    input_series:
      - { series: 'weft_service_healthy_replicas{instance="host1", service="db", network="weft"}', values: "1x90" }
      - series: 'weft_service_down{instance="host2", name="host1", service="db", network="weft", state="unreachable"}'
        values: "_x10 1x10"
    promql_expr_test:
      - eval_time: 15m
        expr: count by (alertname, service, network) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="WeftServiceDown", service="db", network="weft"}', value: 1 }]

  - name: db restarts
    interval: 15s
    input_series:
      - series: 'weft_service_healthy_replicas{instance="host1", service="db", network="weft"}'
        values: "1x19 stale _ 1x30"
    promql_expr_test:
      - { eval_time: 6m, expr: 'ALERTS{alertstate="firing"}' }
      - { eval_time: 8m, expr: 'ALERTS{alertstate="firing"}' }
      - { eval_time: 9m, expr: 'ALERTS{alertstate="firing"}' }

  - name: db is in a crash loop
    interval: 15s
    input_series:
      - series: 'weft_service_healthy_replicas{instance="host1", service="db", network="weft"}'
        values: "1x19 stale _ 1 stale _ 1 stale _ 1 stale _ 1 stale _ 1 stale _ 1 stale _ 1 stale _ 1"
    promql_expr_test:
      - eval_time: 8m
        expr: count by (alertname, service, network) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="WeftServiceDown", service="db", network="weft"}', value: 1 }]
      - eval_time: 10m
        expr: count by (alertname, service, network) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="WeftServiceDown", service="db", network="weft"}', value: 1 }]

  - name: db loses one of two replicas
    interval: 15s
    input_series:
      - series: 'weft_service_healthy_replicas{instance="host1", service="db", network="weft"}'
        values: "1x19 stale"
      - { series: 'weft_service_healthy_replicas{instance="host2", service="db", network="weft"}', values: "1x40" }
    promql_expr_test:
      - { eval_time: 9m, expr: ALERTS }

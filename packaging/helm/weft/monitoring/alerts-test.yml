# Tests of alerts.yml, for "promtool test rules". Each has a series that must alert and one that must not.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="weft",instance="a"}', values: 0+0x30}
      - {series: 'up{job="weft",instance="b"}', values: 1+0x30}
    alert_rule_test:
      - {eval_time: 1m, alertname: WeftDown, exp_alerts: []}
      - eval_time: 25m
        alertname: WeftDown
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, job: weft}
            exp_annotations:
              summary: "Prometheus cannot scrape Weft on a"
              description: "Run 'weft doctor' on that host."
  - interval: 1m
    input_series:
      - {series: 'weft_trouble{id="udp-blocked",instance="a"}', values: 1+0x30}
      - {series: 'weft_trouble{id="udp-blocked",instance="b"}', values: 0+0x30}
    alert_rule_test:
      - {eval_time: 1m, alertname: WeftTrouble, exp_alerts: []}
      - eval_time: 25m
        alertname: WeftTrouble
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, id: udp-blocked}
            exp_annotations:
              summary: "Weft on a reports udp-blocked"
              description: "'weft status' on that host has the details and the remedy."
  - interval: 1m
    input_series:
      - {series: 'weave_ipam_unreachable_count{instance="a"}', values: 1+0x30}
      - {series: 'weave_ipam_unreachable_count{instance="b"}', values: 0+0x30}
    alert_rule_test:
      - {eval_time: 1m, alertname: WeftPeerLost, exp_alerts: []}
      - eval_time: 25m
        alertname: WeftPeerLost
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "a cannot reach a peer that owns addresses"
              description: "Start that peer, or remove it with 'weft rmpeer'."
  - interval: 1m
    input_series:
      - {series: 'weave_ipam_pending_allocates{instance="a"}', values: 2+0x30}
      - {series: 'weave_ipam_pending_allocates{instance="b"}', values: 0+0x30}
    alert_rule_test:
      - {eval_time: 1m, alertname: WeftAddressesPending, exp_alerts: []}
      - eval_time: 25m
        alertname: WeftAddressesPending
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: "Containers on a are waiting for addresses"
              description: "See 'weft status ipam'."
  - interval: 1m
    input_series:
      - {series: 'weave_ips{job="weft",instance="a"}', values: 120+0x30}
      - {series: 'weave_ips{job="weft",instance="b"}', values: 120+0x30}
      - {series: 'weave_max_ips{job="weft",instance="a"}', values: 256+0x30}
      - {series: 'weave_ips{job="other"}', values: 120+0x30}
      - {series: 'weave_max_ips{job="other"}', values: 256+0x30}
    alert_rule_test:
      - {eval_time: 1m, alertname: WeftAddressesNearlyUsedUp, exp_alerts: []}
      - eval_time: 25m
        alertname: WeftAddressesNearlyUsedUp
        exp_alerts:
          - exp_labels: {severity: warning, job: weft}
            exp_annotations:
              summary: "More than 90% of the allocation range is in use"
              description: "Remove unused containers, or move to a larger --ipalloc-range."
  - interval: 1m
    input_series:
      - {series: 'weave_connection_terminations_total{instance="a"}', values: 0+5x30}
      - {series: 'weave_connection_terminations_total{instance="b"}', values: 0+1x30}
    alert_rule_test:
      - {eval_time: 1m, alertname: WeftConnectionsFlapping, exp_alerts: []}
      - eval_time: 25m
        alertname: WeftConnectionsFlapping
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "Connections of a keep closing"
              description: "'weft log' on that host gives the reasons."
  - interval: 1m
    input_series:
      - {series: 'weft_peer_rtt_seconds{instance="a",peer="p"}', values: 0.8+0x30}
      - {series: 'weft_peer_rtt_seconds{instance="b",peer="p"}', values: 0.01+0x30}
    alert_rule_test:
      - {eval_time: 1m, alertname: WeftSlowPeer, exp_alerts: []}
      - eval_time: 25m
        alertname: WeftSlowPeer
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, peer: p}
            exp_annotations:
              summary: "A round trip from a to p takes more than 0.5 s"
              description: "Check the load on both hosts and the network between them, and run 'weft ping'."
  - interval: 1m
    input_series:
      - {series: 'weft_peer_loss_ratio{instance="a",peer="p"}', values: 0.04+0x30}
      - {series: 'weft_peer_path_full{instance="a",peer="p"}', values: 0+0x30}
      - {series: 'weft_peer_loss_ratio{instance="b",peer="p"}', values: 0.04+0x30}
      - {series: 'weft_peer_path_full{instance="b",peer="p"}', values: 1+0x30}
      - {series: 'weft_peer_loss_ratio{instance="c",peer="p"}', values: 0.001+0x30}
      - {series: 'weft_peer_path_full{instance="c",peer="p"}', values: 0+0x30}
    alert_rule_test:
      - {eval_time: 1m, alertname: WeftPacketLoss, exp_alerts: []}
      - eval_time: 25m
        alertname: WeftPacketLoss
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, peer: p}
            exp_annotations:
              summary: "More than 2% of the packets from a to p are lost"
              description: "Run 'weft ping' on both hosts, and check the network between them."

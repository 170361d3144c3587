# Prometheus alert rules for Weft. They expect the scrape job to be called "weft".
groups:
  - name: weft
    rules:
      - alert: WeftDown
        expr: up{job="weft"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot scrape Weft on {{ $labels.instance }}"
          description: "Run 'weft doctor' on that host."
      - alert: WeftTrouble
        expr: weft_trouble > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Weft on {{ $labels.instance }} reports {{ $labels.id }}"
          description: "'weft status' on that host has the details and the remedy."
      - alert: WeftPeerLost
        expr: weave_ipam_unreachable_count > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a peer that owns addresses"
          description: "Start that peer, or remove it with 'weft rmpeer'."
      - alert: WeftAddressesPending
        expr: weave_ipam_pending_allocates > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Containers on {{ $labels.instance }} are waiting for addresses"
          description: "See 'weft status ipam'."
      - alert: WeftAddressesNearlyUsedUp
        expr: sum by (job) (weave_ips) / max by (job) (weave_max_ips) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 90% of the allocation range is in use"
          description: "Remove unused containers, or move to a larger --ipalloc-range."
      - alert: WeftConnectionsFlapping
        expr: increase(weave_connection_terminations_total[10m]) > 20
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Connections of {{ $labels.instance }} keep closing"
          description: "'weft log' on that host gives the reasons."
      - alert: WeftSlowPeer
        expr: weft_peer_rtt_seconds > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A round trip from {{ $labels.instance }} to {{ $labels.peer }} takes more than 0.5 s"
          description: "Check the load on both hosts and the network between them, and run 'weft ping'."
      - alert: WeftPacketLoss
        expr: avg_over_time(weft_peer_loss_ratio[5m]) * (1 - weft_peer_path_full) > 0.02
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 2% of the packets from {{ $labels.instance }} to {{ $labels.peer }} are lost"
          description: "Run 'weft ping' on both hosts, and check the network between them."

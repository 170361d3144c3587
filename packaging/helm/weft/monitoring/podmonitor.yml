# Has the Prometheus Operator scrape Weft's pods.
#
# It sets the port by relabeling, because the DaemonSet declares none. In the host's network a container port is also a
# host port, which would rule out an update with maxSurge.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: weft
  namespace: kube-system
spec:
  selector:
    matchLabels:
      name: weave-net
  podMetricsEndpoints:
    - relabelings:
        - action: keep
          sourceLabels: [__meta_kubernetes_pod_container_name]
          regex: weave
        - sourceLabels: [__meta_kubernetes_pod_ip]
          targetLabel: __address__
          replacement: $1:6782
        - sourceLabels: [__meta_kubernetes_pod_ip]
          regex: (.*:.*)
          targetLabel: __address__
          replacement: "[$1]:6782"
        - sourceLabels: [__meta_kubernetes_pod_node_name]
          targetLabel: instance
        - targetLabel: job
          replacement: weft
        # Without this label a node stays one target, whichever pod runs its daemon.
        - action: labeldrop
          regex: pod

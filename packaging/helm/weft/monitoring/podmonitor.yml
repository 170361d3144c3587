# Has the Prometheus Operator scrape Weft's pods.
#
# It sets the port by relabeling, because the DaemonSet must not declare one. In the host's network a container port is also a
# host port, and the scheduler would not start a node's new pod beside the old one.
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
        - sourceLabels: [__meta_kubernetes_pod_node_name]
          targetLabel: instance
        - targetLabel: job
          replacement: weft
        # During an update one daemon answers for both pods of a node. Without this label they are one target.
        - action: labeldrop
          regex: pod

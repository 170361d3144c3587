{{- if include "weft.enabled" . -}}
{{- $namespace := include "weft.namespace" . | quote }}
{{- if .Values.podMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: weft
  namespace: {{ $namespace }}
  labels: {{ .Values.podMonitor.labels | default dict | toJson }}
spec: {{- (.Files.Get "monitoring/podmonitor.yml" | fromYaml).spec | toYaml | nindent 2 }}
{{- end }}
{{- if .Values.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: weft
  namespace: {{ $namespace }}
  labels: {{ .Values.prometheusRule.labels | default dict | toJson }}
spec: {{- .Files.Get "monitoring/alerts.yml" | nindent 2 }}
{{- end }}
{{- if .Values.dashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: weft-dashboard
  namespace: {{ $namespace }}
  labels: {{ .Values.dashboard.labels | default dict | toJson }}
data: {{- dict "weft.json" (.Files.Get "monitoring/dashboard.json") | toYaml | nindent 2 }}
{{- end }}
{{- end }}

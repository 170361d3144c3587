{{- define "weft.namespace" -}}
{{ .Values.namespaceOverride | default .Release.Namespace }}
{{- end }}

{{- /*
The name of the Secret with the passphrase; empty without encryption. If the values do not choose, a cluster that runs without
encryption stays so, because its nodes would not connect to updated ones.
*/}}
{{- define "weft.secret" -}}
{{- $isEnabled := .Values.encryption.enabled }}
{{- if kindIs "invalid" $isEnabled }}
  {{- $runsOpen := and (lookup "apps/v1" "DaemonSet" (include "weft.namespace" .) "weave-net") (not (include "weft.wasEncrypted" .)) }}
  {{- $isEnabled = not (or $runsOpen (include "weft.hasNoEncryptionFlag" .)) }}
{{- end }}
{{- .Values.encryption.existingSecret | default (ternary "weft" "" $isEnabled) }}
{{- end }}

{{- /* Not empty if the daemon's flags have --no-encryption. */}}
{{- define "weft.hasNoEncryptionFlag" -}}
{{ if regexMatch "--no-encryption(=true)?(\\s|$)" (include "weft.flags" .) }}true{{ end }}
{{- end }}

{{- define "weft.image" -}}
{{ .Values.image.repository }}:{{ include "weft.text" (.Values.image.tag | default .Chart.AppVersion) }}
{{- with .Values.image.digest }}@{{ . }}{{ end }}
{{- end }}

{{- /* A value as text. Helm would print the number 1000000 of a values file as 1e+06. */}}
{{- define "weft.text" -}}
{{ kindIs "string" . | ternary . (toJson .) }}
{{- end }}

{{- /* Objects have Weave Net's name whatever the release is called, because a cluster has only one pod network. */}}
{{- define "weft.identity" -}}
name: weave-net
labels:
  name: weave-net
{{- end }}

{{- /* The flags that the values give to the daemon, as one text. */}}
{{- define "weft.flags" -}}
{{ join " " .Values.extraArgs }} {{ get (.Values.env | default dict) "EXTRA_ARGS" }}
{{- end }}

{{- /* Not empty if the cluster's present DaemonSet has a passphrase. */}}
{{- define "weft.wasEncrypted" -}}
{{- $live := lookup "apps/v1" "DaemonSet" (include "weft.namespace" .) "weave-net" }}
{{- range dig "spec" "template" "spec" "containers" list $live }}
  {{- if regexMatch "--password-file|(WEAVE|WEFT)_PASSWORD" (toJson (list .args .env)) }}true{{ end }}
{{- end }}
{{- end }}

{{- /* Not empty unless the chart is turned off. "helm upgrade --reuse-values" from an older chart leaves the value out. */}}
{{- define "weft.enabled" -}}
{{ if dig "enabled" true .Values.AsMap }}true{{ end }}
{{- end }}

{{- /* Not empty if the pod needs free resources on its node. A limit without a request counts as a request. */}}
{{- define "weft.needsRoom" -}}
{{- $resources := .Values.resources | default dict }}
{{- $requests := $resources.requests | default dict }}
{{- range $requests }}{{ if ne (toString .) "0" }}true{{ end }}{{ end }}
{{- range $name, $_ := $resources.limits }}{{ if not (hasKey $requests $name) }}true{{ end }}{{ end }}
{{- end }}

{{- /*
Kubernetes takes only one of the two limits, and a maxSurge wins. If the values choose neither, the pods overlap, unless the
scheduler might have to evict another pod for that.
*/}}
{{- define "weft.updateStrategy" -}}
{{- $strategy := .Values.updateStrategy | default dict }}
{{- $limits := $strategy.rollingUpdate | default dict }}
{{- $surge := $limits.maxSurge }}
{{- if kindIs "invalid" $surge }}
  {{- $prefersInPlace := or (not (kindIs "invalid" $limits.maxUnavailable)) (include "weft.needsRoom" .) }}
  {{- $surge = ternary 2 0 (empty $prefersInPlace) }}
{{- end }}
{{- $unavailable := kindIs "invalid" $limits.maxUnavailable | ternary 2 $limits.maxUnavailable }}
{{- if eq ($strategy.type | default "") "OnDelete" -}}
type: OnDelete
{{- else if has (toString $surge) (list "0" "0%") -}}
type: RollingUpdate
rollingUpdate: {maxSurge: 0, maxUnavailable: {{ toJson $unavailable }}}
{{- else -}}
type: RollingUpdate
rollingUpdate: {maxSurge: {{ toJson $surge }}, maxUnavailable: 0}
{{- end }}
{{- end }}

{{- if include "weft.enabled" . -}}
{{- /* Mistakes that the schema cannot find or cannot explain. This file renders nothing. */}}
{{- $namespace := include "weft.namespace" . }}
{{- $flags := include "weft.flags" . }}

{{- if and (eq $namespace "default") (not .Values.namespaceOverride) }}
  {{- fail "Weft's privileged pods and its passphrase do not belong in the namespace default: add -n kube-system, or name another namespace" }}
{{- end }}

{{- with (include "weft.updateStrategy" . | fromYaml).rollingUpdate }}
  {{- if and (has (toString .maxSurge) (list "0" "0%")) (has (toString .maxUnavailable) (list "0" "0%")) }}
    {{- fail "updateStrategy lets no pod be replaced: set maxUnavailable or maxSurge above 0" }}
  {{- end }}
{{- end }}

{{- with .Values.ipRange }}
  {{- $parts := regexSplit "[./]" . -1 }}
  {{- $length := atoi (last $parts) }}
  {{- if or (lt $length 1) (gt $length 30) }}
    {{- fail (printf "invalid ipRange %s: use a prefix length from 1 to 30" .) }}
  {{- end }}
  {{- $address := 0 }}
  {{- range initial $parts }}
    {{- if or (gt (atoi .) 255) (regexMatch "^0." .) }}
      {{- fail (printf "invalid ipRange %s: use numbers from 0 to 255 without leading zeros" $.Values.ipRange) }}
    {{- end }}
    {{- $address = add (mul $address 256) (atoi .) }}
  {{- end }}
  {{- if not (hasSuffix (repeat (int (sub 32 $length)) "0") (printf "%032b" $address)) }}
    {{- fail (printf "invalid ipRange %s: the bits after the prefix must be zero" .) }}
  {{- end }}
{{- end }}

{{- /* "helm upgrade --reuse-values" from a chart without these values leaves them out. */}}
{{- $prefix := dig "ipv6" "prefix" "" .Values.AsMap }}
{{- if and (dig "ipv6" "only" false .Values.AsMap) (not $prefix) }}
  {{- fail "ipv6.only needs ipv6.prefix: 'weft ipv6-prefix' prints a random one" }}
{{- end }}
{{- if and $prefix (int .Values.mtu) (lt (int .Values.mtu) 1280) }}
  {{- fail "IPv6 needs an mtu of at least 1280: Weft splits packets for narrower paths itself" }}
{{- end }}

{{- $values := dict "IPALLOC_RANGE" "ipRange" "WEAVE_MTU" "mtu" "WEFT_KUBE_API" "apiServer" "WEFT_KUBE_REMOVE" "remove" "HOST_ROOT" "cni"
  "WEFT_IPV6_PREFIX" "ipv6.prefix" "WEFT_IPV6_ONLY" "ipv6.only" "WEAVE_PASSWORD" "encryption.existingSecret" "WEFT_PASSWORD" "encryption.existingSecret" }}
{{- range $name, $_ := .Values.env }}
  {{- with get $values $name }}
    {{- fail (printf "env must not have %s: use the value %s" $name .) }}
  {{- end }}
{{- end }}
{{- if regexMatch "(^|\\s)--?password" $flags }}
  {{- fail "the daemon's flags must not give a passphrase: put it in a Secret, and name that in encryption.existingSecret" }}
{{- end }}

{{- if and (include "weft.secret" .) (include "weft.hasNoEncryptionFlag" .) }}
  {{- fail "these values turn encryption both on and off: remove --no-encryption from the daemon's flags" }}
{{- end }}
{{- if and .Values.ipRange (regexMatch "--?ipalloc-range" $flags) }}
  {{- fail "the range is given twice: remove --ipalloc-range from the daemon's flags, and keep ipRange" }}
{{- end }}

{{- if hasKey (.Values.podLabels | default dict) "name" }}
  {{- fail "podLabels must not have the label name, by which the DaemonSet finds its pods" }}
{{- end }}

{{- /* The remaining checks need a cluster. Without one, lookup finds nothing. */}}
{{- range dig "subjects" list (lookup "rbac.authorization.k8s.io/v1" "ClusterRoleBinding" "" "weave-net") }}
  {{- $live := lookup "apps/v1" "DaemonSet" (.namespace | default "kube-system") "weave-net" }}
  {{- if and $live (ne $live.metadata.namespace $namespace) }}
    {{- fail (printf "the DaemonSet weave-net already runs in the namespace %s: use that namespace" $live.metadata.namespace) }}
  {{- end }}
  {{- range dig "spec" "template" "spec" "containers" list $live }}
    {{- if and (eq .name "weave") (not (has "weft" (.command | default list))) }}
      {{- fail "this cluster runs Weave Net: first follow Weft's docs/migrating-from-weave-kubernetes.md" }}
    {{- end }}
  {{- end }}
{{- end }}

{{- if and (include "weft.wasEncrypted" .) (not (include "weft.secret" .)) (not (include "weft.hasNoEncryptionFlag" .)) }}
  {{- fail "this cluster encrypts its traffic, but these values do not: keep the previous values with --reset-then-reuse-values, set encryption.enabled=true, or add --no-encryption to extraArgs" }}
{{- end }}

{{- /*
The pods refuse these changes too, but only Helm can do so before it replaces one. The live DaemonSet shows what the nodes use only
if all of them run it; otherwise this upgrade may be the correction.
*/}}
{{- $live := lookup "apps/v1" "DaemonSet" $namespace "weave-net" }}
{{- $nodes := dig "status" "desiredNumberScheduled" 0 $live | int }}
{{- $isSettled := and $nodes (eq $nodes (dig "status" "updatedNumberScheduled" 0 $live | int)) (eq $nodes (dig "status" "numberReady" 0 $live | int)) }}
{{- $before := dict }}
{{- range dig "spec" "template" "spec" "containers" list $live }}
  {{- if eq .name "weave" }}
    {{- range .env }}{{ $_ := set $before .name (.value | default "") }}{{ end }}
  {{- end }}
{{- end }}
{{- $confirmation := get (.Values.env | default dict) "WEFT_KUBE_CONFIRM_CHANGE" | default "" | include "weft.text" }}
{{- $isConfirmed := and $confirmation (ne $confirmation (get $before "WEFT_KUBE_CONFIRM_CHANGE")) }}
{{- if and $isSettled (not .Values.remove) (not (get $before "WEFT_KUBE_REMOVE")) }}
  {{- $keep := "keep the previous values with --reset-then-reuse-values" }}
  {{- $onPurpose := "or make the change on purpose with --set env.WEFT_KUBE_CONFIRM_CHANGE=$(date +%s)" }}

  {{- $range := get $before "IPALLOC_RANGE" }}
  {{- if and $range (ne $range (.Values.ipRange | default "10.32.0.0/12")) (not (contains "ipalloc-range" $flags)) }}
    {{- fail (printf "the pods use %s, but these values have another ipRange: %s, or follow 'Change the range' in Weft's docs/kubernetes-operations.md" $range $keep) }}
  {{- end }}

  {{- $prefixBefore := get $before "WEFT_IPV6_PREFIX" }}
  {{- if and $prefixBefore (ne $prefixBefore $prefix) (not (contains "ipv6-prefix" $flags)) (not $isConfirmed) }}
    {{- fail (printf "running pods would lose their IPv6 addresses in %s, because ipv6.prefix differs: %s, %s" $prefixBefore $keep $onPurpose) }}
  {{- end }}

  {{- range dig "spec" "template" "spec" "volumes" list $live }}
    {{- $secret := include "weft.secret" $ }}
    {{- if and (eq .name "weft-secret") $secret (ne $secret .secret.secretName) (not $isConfirmed) }}
      {{- $old := dig "data" "passphrase" "" (lookup "v1" "Secret" $namespace .secret.secretName) }}
      {{- $new := dig "data" "passphrase" "" (lookup "v1" "Secret" $namespace $secret) }}
      {{- if and $old $new (ne (b64dec $old | trim) (b64dec $new | trim)) }}
        {{- fail (printf "updated nodes would be cut off, because the Secrets %s and %s have different passphrases: %s, %s" .secret.secretName $secret $keep $onPurpose) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

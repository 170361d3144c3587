{{- if include "weft.enabled" . -}}
{{- /*
The generated Secret is a hook, which is rendered only while the Secret is missing. It is thus no part of any revision, so
an upgrade, a rollback or an uninstall cannot undo a change of the passphrase.
*/}}
{{- $namespace := include "weft.namespace" . }}
{{- $name := include "weft.secret" . }}
{{- if not $name }}
{{- else if not (lookup "v1" "Namespace" "" "kube-system") }}
  {{- if not .Values.encryption.existingSecret }}
    {{- fail "without access to the cluster, each rendering would generate another passphrase: create a Secret with the key 'passphrase' and name it in encryption.existingSecret, or use --dry-run=server; for a cluster without a passphrase, set encryption.enabled=false" }}
  {{- end }}
{{- else }}
  {{- $secret := lookup "v1" "Secret" $namespace $name }}
  {{- if $secret }}
    {{- if not (dig "data" "passphrase" "" $secret) }}
      {{- fail (printf "the Secret %s/%s has no passphrase: put it under the key 'passphrase'" $namespace $name) }}
    {{- end }}
  {{- else if .Values.encryption.existingSecret }}
    {{- fail (printf "the Secret %s/%s does not exist: create it with the key 'passphrase', or correct encryption.existingSecret" $namespace $name) }}
  {{- else if include "weft.wasEncrypted" . }}
    {{- fail (printf "the nodes already have a passphrase, but the Secret %s/%s does not exist: create it with that passphrase, or set encryption.existingSecret" $namespace $name) }}
  {{- else }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ quote $namespace }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
data:
  passphrase: {{ randAlphaNum 43 | b64enc | quote }}
  {{- end }}
{{- end }}
{{- end }}

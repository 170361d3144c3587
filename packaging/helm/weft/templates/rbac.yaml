{{- if include "weft.enabled" . -}}
{{- $namespace := include "weft.namespace" . | quote -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "weft.identity" . | nindent 2 }}
  namespace: {{ $namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  {{- include "weft.identity" . | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [nodes/status], verbs: [patch]}
  - {apiGroups: [""], resources: [pods, namespaces], verbs: [list, watch]}
  - {apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [list, watch]}
  - {apiGroups: [networking.k8s.io], resources: [servicecidrs], verbs: [list]}
  - {apiGroups: [""], resources: [events], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  {{- include "weft.identity" . | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: weave-net}
subjects:
  - {kind: ServiceAccount, name: weave-net, namespace: {{ $namespace }}}
---
# Wherever the pods run, they keep the list of peers in the ConfigMap kube-system/weave-net, as Weave Net does.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "weft.identity" . | nindent 2 }}
  namespace: kube-system
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [weave-net], verbs: [get, update]}
  # RBAC cannot restrict create to a name.
  - {apiGroups: [""], resources: [configmaps], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "weft.identity" . | nindent 2 }}
  namespace: kube-system
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: weave-net}
subjects:
  - {kind: ServiceAccount, name: weave-net, namespace: {{ $namespace }}}
{{- end }}

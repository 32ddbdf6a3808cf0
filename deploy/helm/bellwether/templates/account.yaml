apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "bellwether.metadata" (list . "" "broker") | nindent 2 }}
{{- if include "bellwether.hasRacks" . }}
{{- $role := printf "%s:%s:racks" .Release.Namespace (include "bellwether.name" .) | quote }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: {{ $role }} }
rules:
  - { apiGroups: [""], resources: [nodes], verbs: [get] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: {{ $role }} }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $role }} }
subjects:
  - kind: ServiceAccount
    name: {{ include "bellwether.name" . | quote }}
    namespace: {{ quote .Release.Namespace }}
{{- end }}

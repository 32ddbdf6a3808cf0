{{- /*
The job that resizes the StatefulSet. Helm, Flux and Argo CD run it as a hook, before they apply
anything else. For `kubectl apply` it is an ordinary Job, and scale-guard.yaml keeps the order.
*/ -}}
{{- define "bellwether.scaleSupport" -}}
{{ include "bellwether.metadata" (list . "-scale" "scale") }}
annotations:
  helm.sh/hook: pre-upgrade,pre-rollback
  helm.sh/hook-weight: "-1"
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}

{{- /* Takes the root, and the Job's name if it must replace earlier Jobs itself. */}}
{{- define "bellwether.scalePod" -}}
{{- $job := last . }}
{{- with first . }}
{{- $name := include "bellwether.name" . -}}
metadata:
  {{- include "bellwether.podMetadata" (list . dict "scale") | nindent 2 }}
spec:
  {{- include "bellwether.pod" (list . 10001) | nindent 2 }}
  serviceAccountName: {{ $name }}-scale
  restartPolicy: Never
  # The job of an upgrade that timed out must not run beside its replacement.
  terminationGracePeriodSeconds: 1
  containers:
    - name: scale
      {{- include "bellwether.brokerImage" . | nindent 6 }}
      command:
        - bellwether
        - kubernetes
        - scale
        - {{ quote $name }}
        - --namespace={{ .Release.Namespace }}
        - --replicas=$(REPLICAS)
        {{- with $job }}
        - --job={{ . }}
        {{- end }}
      env:
        {{- include "bellwether.env" . | nindent 8 }}
        - { name: BELLWETHER_CONNECT, value: "{{ include "bellwether.brokersDomain" . }}:7400" }
        - { name: REPLICAS, value: {{ quote .Values.replicas }} }
      resources:
        requests: { cpu: 50m, memory: 64Mi }
        limits: { cpu: "1", memory: 256Mi }
      volumeMounts:
        - { name: kubernetes-api, mountPath: /etc/kubernetes-api }
        {{- include "bellwether.clientMounts" . | indent 8 }}
  volumes:
    {{- include "bellwether.apiVolume" . | nindent 4 }}
    {{- include "bellwether.clientVolumes" . | indent 4 }}
{{- end }}
{{- end }}

{{- if not .Values.standalone }}
{{- $name := include "bellwether.name" . }}
{{- $isOffline := not (empty (include "bellwether.isOffline" .)) }}
{{- $suffix := "-pre-scale" }}
{{- if $isOffline }}
{{- /* A Job's pod is immutable, so another pod needs another name. */}}
{{- $digest := include "bellwether.scalePod" (list . "") | sha256sum | trunc 8 }}
{{- $suffix = printf "-scale-%d-%s" (int .Values.replicas) $digest }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "bellwether.scaleSupport" . | nindent 2 }}
data:
  job: {{ $name }}{{ $suffix }}
---
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "bellwether.scaleSupport" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "bellwether.scaleSupport" . | nindent 2 }}
rules:
  - { apiGroups: [apps], resources: [statefulsets/scale], verbs: [get, patch], resourceNames: [{{ quote $name }}] }
  - { apiGroups: [""], resources: [persistentvolumeclaims], verbs: [list] }
  - { apiGroups: [""], resources: [persistentvolumeclaims], verbs: [patch], resourceNames: [data-{{ $name }}-0] }
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [delete]
    # Only the claims of departing brokers. The schema allows 32 brokers, and an empty list would
    # allow every claim.
    resourceNames: [{{ range untilStep (int .Values.replicas) 33 1 }}data-{{ $name }}-{{ . }}, {{ end }}]
  {{- if $isOffline }}
  - { apiGroups: [""], resources: [configmaps], verbs: [get], resourceNames: [{{ $name }}-scale] }
  - { apiGroups: [batch], resources: [jobs], verbs: [list, delete] }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "bellwether.scaleSupport" . | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-scale }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}-scale, namespace: {{ quote .Release.Namespace }} }
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "bellwether.metadata" (list . $suffix "scale") | nindent 2 }}
    bellwether/scales: {{ quote $name }}
    bellwether/replicas: {{ quote .Values.replicas }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 1
  template:
    {{- include "bellwether.scalePod" (list . (ternary (print $name $suffix) "" $isOffline)) | nindent 4 }}
{{- end }}

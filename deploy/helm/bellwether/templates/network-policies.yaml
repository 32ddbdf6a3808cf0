{{- define "bellwether.podsOf" -}}
podSelector: { matchLabels: {{ include "bellwether.selector" . | fromYaml | toJson }} }
{{- end }}
{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "bellwether.metadata" (list . "" "broker") | nindent 2 }}
spec:
  {{ include "bellwether.podsOf" (list . "broker") }}
  ingress:
    - ports: [{ port: 7400 }, { port: 7410 }]
      from:
        - {{ include "bellwether.podsOf" (list . "broker") }}
        - {{ include "bellwether.podsOf" (list . "scale") }}
    {{- if (.Values.backup).enabled }}
    - ports: [{ port: 7400 }]
      from:
        - {{ include "bellwether.podsOf" (list . "backup") }}
        - {{ include "bellwether.podsOf" (list . "backup-job") }}
    {{- end }}
    - ports:
        {{- range include "bellwether.ports" . | fromYaml }}
        - port: {{ . }}
        {{- end }}
      {{- with .Values.networkPolicy.clientsFrom }}
      from: {{ toJson . }}
      {{- end }}
    {{- /* The metrics name every tenant's queues. No policy applies to the kubelet's probes. */}}
    {{- if .Values.networkPolicy.metricsFrom }}
    - ports: [{ port: 7420 }]
      from: {{ toJson .Values.networkPolicy.metricsFrom }}
    {{- else if .Values.monitoring.serviceMonitor }}
    - ports: [{ port: 7420 }]
      from:
        {{- range list .Release.Namespace "monitoring" | uniq }}
        - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: {{ quote . }} } }
        {{- end }}
    {{- end }}
{{- if include "bellwether.zookeeperHosts" . }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "bellwether.metadata" (list . "-zookeeper" "zookeeper") | nindent 2 }}
spec:
  {{ include "bellwether.podsOf" (list . "zookeeper") }}
  ingress:
    - ports: [{ port: 2181 }]
      from:
        - {{ include "bellwether.podsOf" (list . "broker") }}
        - {{ include "bellwether.podsOf" (list . "scale") }}
    - ports: [{ port: 2888 }, { port: 3888 }]
      from:
        - {{ include "bellwether.podsOf" (list . "zookeeper") }}
{{- end }}
{{- end }}

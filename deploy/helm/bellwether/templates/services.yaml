{{- $ports := include "bellwether.ports" . | fromYaml }}
{{- $selector := include "bellwether.selector" (list . "broker") | fromYaml | toJson }}
# Gives each broker a DNS name. Brokers connect to each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "bellwether.metadata" (list . "-brokers" "broker") | nindent 2 }}
    # For the ServiceMonitor. Argo CD may overwrite app.kubernetes.io/instance.
    bellwether/metrics: {{ include "bellwether.name" . | quote }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ $selector }}
  ports:
    - { name: native, port: 7400 }
    - { name: peers, port: 7410 }
    - { name: admin, port: 7420 }
---
apiVersion: v1
kind: Service
metadata:
  {{- include "bellwether.metadata" (list . "" "clients") | nindent 2 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {{ $selector }}
  ports:
    {{- range $protocol, $port := omit $ports "http" "http-plain" }}
    - { name: {{ $protocol }}, port: {{ $port }} }
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "bellwether.metadata" (list . "-management" "management") | nindent 2 }}
spec:
  sessionAffinity: None
  selector: {{ $selector }}
  ports:
    - { name: {{ if include "bellwether.tlsSecret" . }}https{{ else }}http{{ end }}, port: {{ $ports.http }} }
    {{- with get $ports "http-plain" }}
    - { name: http, port: {{ . }} }
    {{- end }}

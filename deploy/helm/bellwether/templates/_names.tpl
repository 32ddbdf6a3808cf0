{{/* Names, labels and addresses. A helper that takes a list expects the root and a component. */}}

{{- define "bellwether.name" -}}
{{- $suffix := ternary "" "-bellwether" (contains "bellwether" .Release.Name) -}}
{{- .Values.fullnameOverride | default (print .Release.Name $suffix) -}}
{{- end }}

{{- define "bellwether.selector" -}}
app.kubernetes.io/name: bellwether
app.kubernetes.io/instance: {{ include "bellwether.name" (first .) | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* Takes the root, the suffix of the name, and a component. Further labels may follow it. */}}
{{- define "bellwether.metadata" -}}
name: {{ print (include "bellwether.name" (first .)) (index . 1) | quote }}
namespace: {{ (first .).Release.Namespace | quote }}
labels:
  {{- include "bellwether.selector" . | nindent 2 }}
{{- end }}

{{- define "bellwether.host" -}}
{{ include "bellwether.name" . }}.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "bellwether.brokersDomain" -}}
{{ include "bellwether.name" . }}-brokers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "bellwether.secret" -}}
{{ .Values.auth.existingSecret | default (include "bellwether.name" .) }}
{{- end }}

{{/* Empty without TLS. */}}
{{- define "bellwether.tlsSecret" -}}
{{ if .Values.tls.issuerRef }}{{ include "bellwether.name" . }}-tls{{ else }}{{ .Values.tls.secretName }}{{ end }}
{{- end }}

{{/* Not empty under `helm template` and Argo CD, where `lookup` cannot even return a list. */}}
{{- define "bellwether.isOffline" -}}
{{ if not (lookup "apps/v1" "StatefulSet" .Release.Namespace "") }}true{{ end }}
{{- end }}

{{/* The enabled protocols by the prefix of their settings, with their ports without and with TLS. */}}
{{- define "bellwether.protocols" -}}
{{- $optional := dict "mqtt" (list 1883 8883) "stomp" (list 61613 61614) "stream" (list 5552 5551) "websocket" (list 15674 15673) -}}
amqp: [5672, 5671]
http: [15672, 15671]
{{- range $protocol, $enabled := .Values.protocols }}
{{ if $enabled }}{{ $protocol }}: {{ get $optional $protocol | toJson }}{{ end }}
{{- end }}
{{- end }}

{{/* The open client ports by name, including the plaintext ports that `config` adds to TLS. */}}
{{- define "bellwether.ports" -}}
native: 7400
{{- range $protocol, $ports := include "bellwether.protocols" . | fromYaml }}
{{- if include "bellwether.tlsSecret" $ }}
{{ $protocol }}: {{ last $ports }}
{{- $setting := printf `(?m)^\s*%s-plaintext-listen\s*=\s*["'][^"']*:\d+` $protocol }}
{{- $configured := default "" $.Values.config | regexFind $setting | regexFind `\d+$` }}
{{- with ternary (first $ports) $configured (default false $.Values.tls.allowPlaintext) }}
{{ $protocol }}-plain: {{ . }}
{{- end }}
{{- else }}
{{ $protocol }}: {{ first $ports }}
{{- end }}
{{- end }}
{{- end }}

{{/* The hosts of the chart's own ZooKeeper servers as a YAML list, or nothing. */}}
{{- define "bellwether.zookeeperHosts" -}}
{{- if not (or .Values.standalone .Values.zookeeper.external) -}}
{{- $name := print (include "bellwether.name" .) "-zookeeper" -}}
{{- range until (int .Values.zookeeper.replicas) }}
- {{ $name }}-{{ . }}.{{ $name }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
{{- end }}
{{- end }}
{{- end }}

{{/* Where the metadata is stored, which an upgrade must not change. */}}
{{- define "bellwether.coordinator" -}}
{{- if .Values.standalone }}standalone
{{- else if .Values.zookeeper.external }}zookeeper.external
{{- else }}zookeeper.replicas={{ .Values.zookeeper.replicas }}
{{- end }}
{{- end }}

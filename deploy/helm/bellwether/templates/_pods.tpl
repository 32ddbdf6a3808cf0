{{/* The parts that several pods share. */}}

{{/* Takes the root, optionally kernel settings, and the image's user id. */}}
{{- define "bellwether.pod" -}}
{{- $values := (first .).Values -}}
automountServiceAccountToken: false
{{- /* A Service named bellwether would set BELLWETHER_ variables. */}}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- if $values.fixedUserIds }}
  runAsUser: {{ last . }}
  runAsGroup: {{ last . }}
  fsGroup: {{ last . }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  {{- range $settings := initial (rest .) }}
  {{- with $settings }}
  sysctls:
    {{- range $name, $value := . }}
    - { name: net.ipv4.{{ $name }}, value: {{ quote $value }} }
    {{- end }}
  {{- end }}
  {{- end }}
  seccompProfile: { type: RuntimeDefault }
{{- range $key, $value := pick $values "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- define "bellwether.container" -}}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{- define "bellwether.brokerImage" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
{{ include "bellwether.container" . }}
{{- end }}

{{/* Takes the root, further `podLabels` and `podAnnotations`, and a component. */}}
{{- define "bellwether.podMetadata" -}}
{{- $labels := include "bellwether.selector" . | fromYaml }}
{{- $annotations := dict }}
{{- range list (index . 1) (first .).Values }}
{{- $_ := merge $labels (.podLabels | default dict) }}
{{- $_ := merge $annotations (.podAnnotations | default dict) }}
{{- end -}}
labels: {{ toJson $labels }}
{{- with $annotations }}
annotations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* Spreads a component over nodes and zones. */}}
{{- define "bellwether.placement" -}}
{{- $values := (first .).Values -}}
{{- $selector := dict "matchLabels" (include "bellwether.selector" . | fromYaml) -}}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector -}}
{{- $sites := include "bellwether.sites" . | fromJsonArray -}}
affinity:
  {{- if $sites }}
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms:
        - matchExpressions:
            - { key: {{ quote $values.racks.nodeLabel }}, operator: In, values: {{ toJson $sites }} }
  {{- end }}
  podAntiAffinity:
    {{- if eq $values.antiAffinity "required" }}
    requiredDuringSchedulingIgnoredDuringExecution:
      - {{ toJson $term }}
    {{- else }}
    preferredDuringSchedulingIgnoredDuringExecution:
      - { weight: 100, podAffinityTerm: {{ toJson $term }} }
    {{- end }}
{{- /* Kubernetes merges this list by topologyKey, so each key may appear only once. */}}
topologySpreadConstraints:
  {{- if $sites }}
  - {{ include "bellwether.siteLimit" . | fromYaml | toJson }}
  {{- else }}
  - topologyKey: {{ $values.racks.nodeLabel }}
    maxSkew: 1
    whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" $values.racks.enabled }}
    labelSelector: {{ toJson $selector }}
  {{- end }}
{{- end }}

{{/* Takes a `persistence` value. */}}
{{- define "bellwether.claim" -}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: { name: data }
  spec:
    accessModes: [ReadWriteOnce]
    {{- with .storageClass }}
    storageClassName: {{ quote . }}
    {{- end }}
    resources: { requests: { storage: {{ .size }} } }
{{- end }}

{{/* How the broker and the `bellwether` commands reach ZooKeeper and the brokers. */}}
{{- define "bellwether.env" -}}
- { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
{{- if not .Values.standalone }}
{{- $own := include "bellwether.zookeeperHosts" . | fromYamlArray | join ":2181," }}
- name: BELLWETHER_ZOOKEEPER
  value: {{ .Values.zookeeper.external | default (print $own ":2181/bellwether") | quote }}
- name: BELLWETHER_ZOOKEEPER_AUTH
  valueFrom: { secretKeyRef: { name: {{ include "bellwether.secret" . | quote }}, key: zookeeper-auth } }
{{- end }}
{{- include "bellwether.clientEnv" . }}
{{- end }}

{{/* The next three continue the lists of a pod whose commands connect to the brokers. */}}
{{- define "bellwether.clientEnv" -}}
{{- if include "bellwether.tlsSecret" . }}
- { name: BELLWETHER_CONNECT_TLS_CA, value: /etc/bellwether/tls/{{ .Values.tls.caKey }} }
- name: BELLWETHER_CONNECT_TLS_SERVER_NAME
  value: {{ .Values.tls.serverName | default (include "bellwether.host" .) | quote }}
{{- end }}
{{- include "bellwether.items" .Values.extraEnv }}
{{- end }}

{{- define "bellwether.clientMounts" -}}
{{- if include "bellwether.tlsSecret" . }}
- { name: tls, mountPath: /etc/bellwether/tls }
{{- end }}
{{- include "bellwether.items" .Values.extraVolumeMounts }}
{{- end }}

{{- define "bellwether.clientVolumes" -}}
{{- with include "bellwether.tlsSecret" . }}
- name: tls
  secret:
    secretName: {{ quote . }}
    items: [{ key: {{ $.Values.tls.caKey }}, path: {{ $.Values.tls.caKey }} }]
    # cert-manager writes it only after the upgrade that turns TLS on.
    optional: true
{{- end }}
{{- include "bellwether.items" .Values.extraVolumes }}
{{- end }}

{{/* Continues a YAML list. */}}
{{- define "bellwether.items" -}}
{{- range . }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{- define "bellwether.apiVolume" -}}
- name: kubernetes-api
  projected:
    sources:
      - serviceAccountToken: { path: token }
      - configMap: { name: kube-root-ca.crt }
{{- end }}

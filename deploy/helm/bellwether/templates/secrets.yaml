{{- if not .Values.auth.existingSecret }}
{{- $kept := (lookup "v1" "Secret" .Release.Namespace (include "bellwether.name" .)).data }}
{{- $password := .Values.auth.password }}
{{- if and $kept $password (ne (b64enc $password) (get (default dict $kept) "password")) }}
{{- fail "auth.password applies only to a new cluster, and differs from the existing Secret: remove it, or run `bellwether user passwd` and edit the Secret first" }}
{{- end }}
{{- if not $kept }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "bellwether.metadata" (list . "" "broker") | nindent 2 }}
  annotations:
    # The volumes outlive `helm uninstall`, and are unusable without this Secret.
    helm.sh/resource-policy: keep
    bellwether/coordinator: {{ include "bellwether.coordinator" . }}
    {{- if not (include "bellwether.isOffline" .) }}
    # As a hook it is part of no revision, so a rollback leaves a changed password alone.
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-2"
    {{- end }}
{{- if include "bellwether.isOffline" . }}
# Every rendering that cannot read the cluster has new values, and must not replace the first ones.
# If an apply fails on this Secret, set auth.existingSecret to its name. Do not delete it.
immutable: true
{{- end }}
data:
  {{- /* `bellwether certs` reads PKCS #8, which Helm writes only for Ed25519. */}}
  {{- $ca := genCAWithKey "Bellwether brokers" 36500 (genPrivateKey "ed25519") }}
  password: {{ $password | default (randAlphaNum 32) | b64enc | quote }}
  zookeeper-auth: {{ print "bellwether:" (randAlphaNum 32) | b64enc }}
  cluster-id: {{ uuidv4 | b64enc }}
  ca.crt: {{ b64enc $ca.Cert }}
  ca.key: {{ b64enc $ca.Key }}
{{- end }}
{{- end }}
---
# A Secret, because both files can hold passwords.
apiVersion: v1
kind: Secret
metadata:
  {{- include "bellwether.metadata" (list . "-config" "broker") | nindent 2 }}
data:
  bellwether.toml: {{ print (default "" .Values.config) "\n" | b64enc | quote }}
  {{- with .Values.definitions.json }}
  definitions.json: {{ b64enc . | quote }}
  {{- end }}
{{- with .Values.tls.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "bellwether.metadata" (list $ "" "broker") | nindent 2 }}
spec:
  secretName: {{ include "bellwether.tlsSecret" $ }}
  issuerRef: {{ toJson . }}
  dnsNames:
    - "*.{{ include "bellwether.brokersDomain" $ }}"
    {{- range list "" "-management" }}
    {{- $service := print (include "bellwether.name" $) . }}
    - {{ quote $service }}
    - {{ $service }}.{{ $.Release.Namespace }}
    - {{ $service }}.{{ $.Release.Namespace }}.svc
    - {{ $service }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
    {{- end }}
    {{- include "bellwether.items" $.Values.tls.dnsNames | indent 4 }}
{{- end }}

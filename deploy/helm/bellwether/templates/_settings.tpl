{{/* A broker's settings. They become variables, because the image's own override the file. */}}
{{- define "bellwether.settings" -}}
{{- $address := .Values.listenAddress -}}
{{- $tls := include "bellwether.tlsSecret" . -}}
{{- $plaintext := or (not $tls) .Values.tls.allowPlaintext -}}
standalone: {{ .Values.standalone }}
login: required
listen: "{{ $address }}:7400"
advertise: $(POD_NAME).{{ include "bellwether.brokersDomain" . }}
admin-listen: "{{ $address }}:7420"
admin-insecure: true
{{- range $protocol, $ports := include "bellwether.protocols" . | fromYaml }}
{{ $protocol }}-listen: "{{ $address }}:{{ if $tls }}{{ last $ports }}{{ else }}{{ first $ports }}{{ end }}"
{{- if and $tls $plaintext }}
{{ $protocol }}-plaintext-listen: "{{ $address }}:{{ first $ports }}"
{{- end }}
{{- if $plaintext }}
{{ $protocol }}-plaintext-login: true
{{- end }}
{{- end }}
{{- if $tls }}
tls-cert: /etc/bellwether/tls/tls.crt
tls-key: /etc/bellwether/tls/tls.key
{{- if $plaintext }}
tls: accept
{{- end }}
{{- else if (.Values.backup).enabled }}
plaintext-backups: true
{{- end }}
{{- if $plaintext }}
# With `login` and the peer certificates, this only allows clients without TLS.
insecure: true
{{- end }}
{{- if .Values.standalone }}
default-user: {{ quote .Values.auth.username }}
default-password-file: /etc/bellwether/config/password
{{- else }}
peer-listen: "{{ $address }}:7410"
peer-advertise: $(POD_NAME).{{ include "bellwether.brokersDomain" . }}
peer-tls-cert: /run/bellwether/peer.crt
peer-tls-key: /run/bellwether/peer.key
peer-tls-ca: /run/bellwether/ca.crt
{{- end }}
{{- with .Values.racks.sites }}
min-racks: 2
{{- if eq (len .) 2 }}
# Two replicas in each site, so that either site alone has min-isr.
default-replicas: 4
{{- end }}
{{- end }}
{{- if or .Values.definitions.json .Values.definitions.secretName }}
definitions: /etc/bellwether/config/definitions.json
definitions-keep-user: {{ quote .Values.auth.username }}
{{- end }}
# For commands in `kubectl exec`.
connect: localhost:7400
user: {{ quote .Values.auth.username }}
password-file: /etc/bellwether/config/password
{{- end }}

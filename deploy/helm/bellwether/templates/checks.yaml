{{- /* The rules that values.schema.json cannot express with a clear message. */ -}}
{{- $name := include "bellwether.name" . }}
{{- /* A pod's revision label adds "-zookeeper" and 11 characters, and may have 63. */}}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,40}[a-z0-9])?$" $name) }}
{{- fail (printf "the name %s must start with a letter and have at most 42 lowercase letters, digits and hyphens: set fullnameOverride" $name) }}
{{- end }}
{{- if and .Values.standalone (or .Values.zookeeper.external .Values.racks.enabled) }}
{{- fail "a standalone broker has no ZooKeeper and no rack: remove zookeeper.external and racks.enabled" }}
{{- end }}
{{- if or .Values.racks.sites .Values.racks.zookeeperOnlySite }}
{{- include "bellwether.checkSites" . }}
{{- end }}
{{- if and .Values.tls.secretName .Values.tls.issuerRef }}
{{- fail "set either tls.secretName or tls.issuerRef" }}
{{- end }}
{{- if and .Values.definitions.json .Values.definitions.secretName }}
{{- fail "set either definitions.json or definitions.secretName" }}
{{- end }}
{{- if and .Values.auth.password .Values.auth.existingSecret }}
{{- fail "set either auth.password or auth.existingSecret" }}
{{- end }}
{{- if and .Values.monitoring.alerts (not .Values.monitoring.serviceMonitor) }}
{{- fail "monitoring.alerts needs monitoring.serviceMonitor, whose job the rules select" }}
{{- end }}
{{- if and (.Values.backup).enabled (not (and .Values.backup.schedule .Values.backup.timeZone .Values.backup.staleAfterHours)) }}
{{- fail "--reuse-values hides the defaults of backup, which the former chart lacked: use --reset-then-reuse-values" }}
{{- end }}
{{- $wanted := include "bellwether.coordinator" . }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | default (lookup "v1" "Secret" .Release.Namespace $name) }}
{{- $installed := dig "metadata" "annotations" "bellwether/coordinator" $wanted $running }}
{{- if ne $installed $wanted }}
{{- fail (printf "this release was installed with %s, and a change to %s could lose its metadata: keep the former values, or install a second release and restore a backup there. To start over, uninstall it and delete its Secret and claims" $installed $wanted) }}
{{- end }}
{{- /* An external ensemble is the same if it keeps its chroot and one of its servers. */}}
{{- $former := "" }}
{{- range dig "spec" "template" "spec" "containers" list $running }}
{{- range .env }}
{{- if eq .name "BELLWETHER_ZOOKEEPER" }}{{ $former = .value }}{{ end }}
{{- end }}
{{- end }}
{{- $external := .Values.zookeeper.external }}
{{- if and $external $former (ne $former (default "" .Values.zookeeper.movedFrom)) }}
{{- $old := splitn "/" 2 $former }}
{{- $new := splitn "/" 2 $external }}
{{- $servers := concat (splitList "," $old._0 | uniq) (splitList "," $new._0 | uniq) }}
{{- $sharesServer := lt (len (uniq $servers)) (len $servers) }}
{{- if not (and $sharesServer (eq $old._1 $new._1)) }}
{{- fail (printf "this release uses the ensemble %s, and a change to %s could lose its metadata: keep the former value. If the metadata has moved there, set zookeeper.movedFrom to the former value" $former $external) }}
{{- end }}
{{- end }}

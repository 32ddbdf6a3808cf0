{{- /* Takes the root and a command. Both pods mount the backups as the volume `data`. */ -}}
{{- define "bellwether.backupPod" -}}
{{- $command := last . }}
{{- with first . -}}
{{ include "bellwether.pod" (list . 10001) }}
containers:
  - name: backup
    {{- include "bellwether.brokerImage" . | nindent 4 }}
    command: {{ toJson $command }}
    env:
      - { name: BELLWETHER_CONNECT, value: "{{ include "bellwether.brokersDomain" . }}:7400" }
      - { name: BELLWETHER_USER, value: {{ quote .Values.auth.username }} }
      - { name: BELLWETHER_PASSWORD_FILE, value: /etc/bellwether/login/password }
      - { name: TMPDIR, value: /backups }
      {{- include "bellwether.clientEnv" . | indent 6 }}
    resources: {{ toJson .Values.backup.resources }}
    volumeMounts:
      - { name: data, mountPath: /backups }
      - { name: login, mountPath: /etc/bellwether/login }
      {{- include "bellwether.clientMounts" . | indent 6 }}
volumes:
  - name: login
    secret:
      secretName: {{ include "bellwether.secret" . | quote }}
      items: [{ key: password, path: password }]
      defaultMode: 0440
  {{- include "bellwether.clientVolumes" . | indent 2 }}
{{- end }}
{{- end }}
{{- if (.Values.backup).enabled }}
{{- $backup := .Values.backup }}
{{- $name := print (include "bellwether.name" .) "-backup" }}
{{- $selector := include "bellwether.selector" (list . "backup") | fromYaml | toJson }}
# An idle pod, in which an operator lists, copies and restores the backups. It also makes
# Kubernetes bind the volume now, and not at the first backup.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "bellwether.metadata" (list . "-backup" "backup") | nindent 2 }}
spec:
  serviceName: {{ $name }}
  replicas: 1
  podManagementPolicy: Parallel
  selector: { matchLabels: {{ $selector }} }
  template:
    metadata:
      {{- include "bellwether.podMetadata" (list . dict "backup") | nindent 6 }}
    spec:
      terminationGracePeriodSeconds: 1
      {{- include "bellwether.backupPod" (list . (list "sleep" "infinity")) | nindent 6 }}
  {{- with $backup.existingClaim }}
        - { name: data, persistentVolumeClaim: { claimName: {{ quote . }} } }
  {{- else }}
  volumeClaimTemplates:
    {{- include "bellwether.claim" $backup.persistence | nindent 4 }}
  {{- end }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "bellwether.metadata" (list . "-backup" "backup-job") | nindent 2 }}
spec:
  schedule: {{ quote $backup.schedule }}
  timeZone: {{ quote $backup.timeZone }}
  suspend: {{ $backup.suspend }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # A job that hangs must not hold up all later ones.
      activeDeadlineSeconds: {{ mul $backup.staleAfterHours 3600 }}
      template:
        metadata:
          {{- include "bellwether.podMetadata" (list . dict "backup-job") | nindent 10 }}
        spec:
          restartPolicy: Never
          # Only one node can mount the volume.
          affinity:
            podAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - topologyKey: kubernetes.io/hostname
                  labelSelector: { matchLabels: {{ $selector }} }
          {{- $command := list "bellwether" "backup" "--all" "/backups" (printf "--keep=%d" (int $backup.keep)) }}
          {{- include "bellwether.backupPod" (list . $command) | nindent 10 }}
            - name: data
              persistentVolumeClaim:
                claimName: {{ $backup.existingClaim | default (printf "data-%s-0" $name) | quote }}
{{- end }}

{{- $name := include "bellwether.name" . }}
{{- $tls := include "bellwether.tlsSecret" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "bellwether.metadata" (list . "" "broker") | nindent 2 }}
  annotations:
    bellwether/coordinator: {{ include "bellwether.coordinator" . }}
spec:
  serviceName: {{ $name }}-brokers
  {{- if not .Values.racks.sites }}
  # The pod template does not depend on this number, so scaling restarts no broker.
  {{- end }}
  replicas: {{ ternary 1 .Values.replicas .Values.standalone }}
  # After an outage, a broker may need the others to become ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "bellwether.selector" (list . "broker") | nindent 6 }}
  template:
    metadata:
      {{- $checksum := print .Values.config .Values.definitions.json | sha256sum }}
      {{- $annotations := dict "kubectl.kubernetes.io/default-container" "broker" "checksum/config" $checksum }}
      {{- include "bellwether.podMetadata" (list . (dict "podAnnotations" $annotations) "broker") | nindent 6 }}
    spec:
      {{- include "bellwether.pod" (list . 10001) | nindent 6 }}
      {{- include "bellwether.placement" (list . "broker") | nindent 6 }}
      serviceAccountName: {{ quote $name }}
      # Longer than drain-timeout, so that a stopping broker can hand over its leaderships.
      terminationGracePeriodSeconds: 60
      {{- if not .Values.standalone }}
      initContainers:
        - name: prepare
          {{- include "bellwether.brokerImage" . | nindent 10 }}
          command:
            - bash
            - -c
            - |
              {{- .Files.Get "files/prepare.sh" | trim | nindent 14 }}
          env:
            {{- include "bellwether.env" . | nindent 12 }}
            - { name: FIRST_USER, value: {{ quote .Values.auth.username }} }
            {{- if include "bellwether.hasRacks" . }}
            - { name: RACK_LABEL, value: {{ quote .Values.racks.nodeLabel }} }
            - { name: NODE_NAME, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
            {{- end }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/bellwether }
            - { name: prepared, mountPath: /run/bellwether }
            - { name: authority, mountPath: /etc/bellwether/authority }
            - { name: kubernetes-api, mountPath: /etc/kubernetes-api }
            {{- include "bellwether.items" .Values.extraVolumeMounts | indent 12 }}
      {{- end }}
      containers:
        - name: broker
          {{- include "bellwether.brokerImage" . | nindent 10 }}
          command:
            - sh
            - -c
            - >-
              exec bellwether serve --config /etc/bellwether/config/bellwether.toml
              --id "$((${POD_NAME##*-} + 1))"
              {{- if include "bellwether.hasRacks" . }} --rack "$(cat /run/bellwether/rack)"{{ end }}
          env:
            - { name: TMPDIR, value: /var/spool/bellwether }
            {{- include "bellwether.env" . | nindent 12 }}
            {{- range $key, $value := include "bellwether.settings" . | fromYaml }}
            - { name: BELLWETHER_{{ upper $key | replace "-" "_" }}, value: {{ quote $value }} }
            {{- end }}
          ports:
            - { name: peers, containerPort: 7410 }
            - { name: admin, containerPort: 7420 }
            {{- range $protocol, $port := include "bellwether.ports" . | fromYaml }}
            - { name: {{ $protocol }}, containerPort: {{ $port }} }
            {{- end }}
          # A rolling update waits until the restarted broker's replicas are in sync.
          readinessProbe:
            httpGet: { path: /readyz/copies, port: admin }
            periodSeconds: 2
            timeoutSeconds: 5
          # Fails only for a hung shard or a failed disk, and not in a ZooKeeper outage.
          livenessProbe:
            httpGet: { path: /healthz, port: admin }
            initialDelaySeconds: 30
            timeoutSeconds: 5
          lifecycle:
            # Gives Kubernetes time to remove the pod from the Services.
            preStop: { exec: { command: [sleep, "3"] } }
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/bellwether }
            - { name: prepared, mountPath: /run/bellwether, readOnly: true }
            - { name: config, mountPath: /etc/bellwether/config }
            - { name: spool, mountPath: /var/spool/bellwether }
            {{- include "bellwether.clientMounts" . | indent 12 }}
      volumes:
        # For backups that pass through `kubectl exec`.
        - { name: spool, emptyDir: {} }
        - { name: prepared, emptyDir: { medium: Memory } }
        - name: config
          projected:
            defaultMode: 0440
            sources:
              - secret: { name: {{ $name }}-config }
              - secret:
                  name: {{ include "bellwether.secret" . | quote }}
                  items: [{ key: password, path: password }]
              {{- with .Values.definitions.secretName }}
              - secret:
                  name: {{ quote . }}
                  items: [{ key: definitions.json, path: definitions.json }]
              {{- end }}
        {{- if not .Values.standalone }}
        - name: authority
          secret: { secretName: {{ include "bellwether.secret" . | quote }}, defaultMode: 0440 }
        {{- include "bellwether.apiVolume" . | nindent 8 }}
        {{- end }}
        {{- if $tls }}
        - { name: tls, secret: { secretName: {{ quote $tls }}, defaultMode: 0440 } }
        {{- end }}
        {{- include "bellwether.items" .Values.extraVolumes | indent 8 }}
  # Only the scaling job deletes claims. With `whenScaled: Delete`, a `kubectl scale` to zero
  # would delete every message.
  volumeClaimTemplates:
    {{- include "bellwether.claim" .Values.persistence | nindent 4 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "bellwether.metadata" (list . "" "broker") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "bellwether.selector" (list . "broker") | nindent 6 }}

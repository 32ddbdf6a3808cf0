{{- /* Takes a four-letter command and the expected answer. `zkServer.sh status` would start a JVM. */}}
{{- define "bellwether.zookeeperProbe" -}}
exec:
  command:
    - bash
    - -c
    - exec 3<>/dev/tcp/127.0.0.1/2181 && printf {{ first . }} >&3 && grep {{ last . }} <&3
timeoutSeconds: 5
{{- end }}
{{- if include "bellwether.zookeeperHosts" . }}
{{- $metadata := include "bellwether.metadata" (list . "-zookeeper" "zookeeper") | fromYaml }}
{{- $selector := toJson $metadata.labels }}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{ toJson $metadata }}
spec:
  serviceName: {{ $metadata.name }}
  replicas: {{ .Values.zookeeper.replicas }}
  # No server is ready before a majority runs.
  podManagementPolicy: Parallel
  selector: { matchLabels: {{ $selector }} }
  template:
    metadata:
      {{- include "bellwether.podMetadata" (list . .Values.zookeeper "zookeeper") | nindent 6 }}
    spec:
      {{- /* Votes must not wait in a connection that is stalled, or that a firewall has forgotten. */}}
      {{- $tcp := dict "tcp_retries2" 6 "tcp_keepalive_time" 30 "tcp_keepalive_intvl" 5 "tcp_keepalive_probes" 4 }}
      {{- include "bellwether.pod" (list . (and .Values.zookeeper.tcpSysctls $tcp) 1000) | nindent 6 }}
      {{- include "bellwether.placement" (list . "zookeeper") | nindent 6 }}
      containers:
        - name: zookeeper
          image: {{ quote .Values.zookeeper.image }}
          {{- include "bellwether.container" . | nindent 10 }}
          command:
            - bash
            - -ec
            - |
              echo $((${POD_NAME##*-} + 1)) >/data/myid
              cat >/tmp/jaas.conf <<END
              QuorumServer { org.apache.zookeeper.server.auth.DigestLoginModule required
                user_quorum="$QUORUM_PASSWORD"; };
              QuorumLearner { org.apache.zookeeper.server.auth.DigestLoginModule required
                username="quorum" password="$QUORUM_PASSWORD"; };
              END
              cat >/tmp/zoo.cfg <<'END'
              dataDir=/data
              clientPort=2181
              tickTime=500
              initLimit=40
              syncLimit=10
              maxSessionTimeout=60000
              autopurge.purgeInterval=1
              admin.enableServer=false
              4lw.commands.whitelist=ruok,srvr,mntr
              # Election connections are idle between elections, and a firewall would forget them.
              tcpKeepAlive=true
              # A new pod's name may not resolve yet, or resolve to its former address.
              quorumListenOnAllIPs=true
              # The servers log in to each other, because not every network enforces policies.
              quorum.auth.enableSasl=true
              quorum.auth.learnerRequireSasl=true
              quorum.auth.serverRequireSasl=true
              {{- range $ordinal, $host := include "bellwether.zookeeperHosts" . | fromYamlArray }}
              server.{{ add1 $ordinal }}={{ $host }}:2888:3888
              {{- end }}
              END
              exec zkServer.sh start-foreground /tmp/zoo.cfg
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - name: QUORUM_PASSWORD
              valueFrom:
                secretKeyRef: { name: {{ include "bellwether.secret" . | quote }}, key: zookeeper-auth }
            - { name: ZOO_LOG_DIR, value: /tmp }
            - { name: JMXDISABLE, value: "true" }
            # Pods change their addresses, and FIPS mode rules out the servers' DIGEST-MD5 login.
            # A server that was cut off repeats its vote after at most 5 s, instead of a minute.
            - name: JVMFLAGS
              value: >-
                -Xmx{{ .Values.zookeeper.heap }} -XX:+ExitOnOutOfMemoryError -XX:-HeapDumpOnOutOfMemoryError
                -Dsun.net.inetaddr.ttl=1 -Dzookeeper.fastleader.maxNotificationInterval=5000
                -Djava.security.auth.login.config=/tmp/jaas.conf -Dzookeeper.fips-mode=false
          ports:
            - { name: client, containerPort: 2181 }
          readinessProbe:
            {{- include "bellwether.zookeeperProbe" (list "srvr" "Mode") | nindent 12 }}
            periodSeconds: 5
          livenessProbe:
            {{- include "bellwether.zookeeperProbe" (list "ruok" "imok") | nindent 12 }}
            initialDelaySeconds: 60
            failureThreshold: 6
          resources: {{ toJson .Values.zookeeper.resources }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - { name: tmp, emptyDir: { medium: Memory } }
  volumeClaimTemplates:
    {{- include "bellwether.claim" .Values.zookeeper.persistence | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata: {{ toJson $metadata }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ $selector }}
  ports:
    - { name: client, port: 2181 }
    - { name: quorum, port: 2888 }
    - { name: election, port: 3888 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{ toJson $metadata }}
spec:
  maxUnavailable: 1
  selector: { matchLabels: {{ $selector }} }
{{- end }}

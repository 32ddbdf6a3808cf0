# Values that reach the template branches which the defaults leave out.
replicas: 5
fullnameOverride: the-longest-name-that-the-chart-accepts-42
image: { repository: registry.example/bellwether, tag: "1" }
imagePullSecrets: [{ name: registry }]
auth: { username: "007", password: 'a "quoted": $(password)' }
tls:
  issuerRef: { kind: ClusterIssuer, name: internal }
  dnsNames: [mq.example]
  allowPlaintext: true
protocols: { mqtt: true, stomp: true, stream: true, websocket: true }
definitions: { secretName: definitions }
config: connections-max = 2000
racks: { enabled: true, sites: [zone-a, "2"], zookeeperOnlySite: zone-c }
persistence: { storageClass: fast }
zookeeper: { replicas: 5, podLabels: { tier: metadata } }
backup: { enabled: true, existingClaim: backups }
ingress: { enabled: true, host: mq.example, className: public, tlsSecretName: public }
service: { type: LoadBalancer, annotations: { internal: "true" } }
networkPolicy:
  clientsFrom: [{ podSelector: {} }]
  metricsFrom: [{ namespaceSelector: { matchLabels: { team: monitoring } } }]
monitoring: { serviceMonitor: true, alerts: true, dashboard: true, labels: { release: prometheus } }
antiAffinity: required
nodeSelector: { disk: ssd }
tolerations: [{ key: brokers, operator: Exists }]
priorityClassName: system-cluster-critical
podLabels: { tier: messages, app.kubernetes.io/name: other }
podAnnotations: { team: messaging }
fixedUserIds: false
extraEnv: [{ name: BELLWETHER_ZOOKEEPER_TLS_CA, value: /extra/ca.crt }]
extraVolumes: [{ name: extra, secret: { secretName: extra } }]
extraVolumeMounts: [{ name: extra, mountPath: /extra }]
clusterDomain: kubernetes.example
listenAddress: "[::]"

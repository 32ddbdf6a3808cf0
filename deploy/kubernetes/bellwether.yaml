# Three brokers that use an existing ZooKeeper ensemble. Set the image, the ZooKeeper addresses in
# the ConfigMap and the storage size. See docs/operate/deployment.md.
# Deploy with: kubectl apply -f deploy/kubernetes/bellwether.yaml
apiVersion: v1
kind: Namespace
metadata:
  name: bellwether
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: bellwether
  namespace: bellwether
data:
  # To apply a change, run `kill -HUP 1` in each pod, or restart the pods.
  bellwether.toml: |
    zookeeper = "zookeeper-0.zookeeper:2181,zookeeper-1.zookeeper:2181,zookeeper-2.zookeeper:2181/bellwether"
    # The image sets the listeners and the data directory in environment variables, which override
    # this file (deploy/Dockerfile).
    # Only the NetworkPolicy below protects the ports. If you enable TLS or logins for clients,
    # remove `insecure` and enable TLS between brokers. Client logins also need ZooKeeper
    # credentials: set BELLWETHER_ZOOKEEPER_AUTH from a Secret.
    insecure = true
    # AMQP clients always log in (`bellwether user add`). This allows cleartext passwords, so remove
    # it when you enable TLS.
    amqp-plaintext-login = true
    # The same for the web UI and the HTTP API.
    http-plaintext-login = true
---
# A headless Service gives each broker a DNS name. It includes pods that are not ready, because
# brokers connect to each other before they serve clients.
apiVersion: v1
kind: Service
metadata:
  name: bellwether-brokers
  namespace: bellwether
  labels: &labels
    app.kubernetes.io/name: bellwether
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: *labels
  ports:
    - { name: clients, port: 7400, targetPort: clients }
    - { name: peers, port: 7410, targetPort: peers }
    - { name: admin, port: 7420, targetPort: admin }
---
# The bootstrap address. Native clients then connect to each queue's leader by its DNS name.
apiVersion: v1
kind: Service
metadata:
  name: bellwether
  namespace: bellwether
spec:
  selector:
    app.kubernetes.io/name: bellwether
  ports:
    - { name: clients, port: 7400, targetPort: clients }
    # Any broker serves an AMQP client, for any queue.
    - { name: amqp, port: 5672, targetPort: amqp }
---
# The web UI and the HTTP API.
apiVersion: v1
kind: Service
metadata:
  name: bellwether-management
  namespace: bellwether
spec:
  selector:
    app.kubernetes.io/name: bellwether
  ports:
    - { name: http, port: 15672, targetPort: http }
---
# Evict one broker at a time. With three replicas and min_isr 2, losing two would stop confirms.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: bellwether
  namespace: bellwether
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: bellwether
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: bellwether
  namespace: bellwether
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: bellwether
  policyTypes: [Ingress]
  ingress:
    # Traffic between brokers.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: bellwether
      ports:
        - { protocol: TCP, port: 7400 }
        - { protocol: TCP, port: 7410 }
    # Clients, from namespaces with this label.
    - from:
        - namespaceSelector:
            matchLabels:
              bellwether.example/clients: "true"
      ports:
        - { protocol: TCP, port: 7400 }
        - { protocol: TCP, port: 5672 }
        - { protocol: TCP, port: 15672 }
    # Prometheus.
    - from:
        - namespaceSelector:
            matchLabels:
              bellwether.example/monitoring: "true"
      ports:
        - { protocol: TCP, port: 7420 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: bellwether
  namespace: bellwether
spec:
  serviceName: bellwether-brokers
  replicas: 3
  # Start the pods in parallel. After an outage, a broker may need the others to become ready.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      app.kubernetes.io/name: bellwether
  template:
    metadata:
      labels:
        app.kubernetes.io/name: bellwether
    spec:
      # Longer than drain-timeout, so that a stopping broker can hand over its leaderships.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: bellwether
      containers:
        - name: broker
          image: bellwether:0.1.9
          # Pod ordinals start at 0 and broker ids at 1. Each broker advertises its DNS name.
          command: ["/bin/sh", "-c"]
          args:
            - >-
              exec /usr/bin/bellwether serve
              --config /etc/bellwether/bellwether.toml
              --id "$((${HOSTNAME##*-} + 1))"
              --advertise "${HOSTNAME}.bellwether-brokers.bellwether.svc.cluster.local:7400"
              --peer-advertise "${HOSTNAME}.bellwether-brokers.bellwether.svc.cluster.local:7410"
          env:
            # A broker that lacks its other settings must fail, instead of starting on its own.
            - { name: BELLWETHER_STANDALONE, value: "false" }
          ports:
            - { name: clients, containerPort: 7400 }
            - { name: peers, containerPort: 7410 }
            - { name: admin, containerPort: 7420 }
            - { name: amqp, containerPort: 5672 }
            - { name: http, containerPort: 15672 }
          # A broker is not ready while it starts, shuts down or has no ZooKeeper session, or until
          # its replicas are in sync. A rolling update therefore waits for replication. Queues
          # without a leader do not affect readiness.
          readinessProbe:
            httpGet: { path: /readyz/copies, port: admin }
            periodSeconds: 2
            failureThreshold: 2
          # Fails only for a hung shard or a failed disk. A ZooKeeper outage does not restart the
          # pod.
          livenessProbe:
            httpGet: { path: /healthz, port: admin }
            initialDelaySeconds: 30
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          lifecycle:
            preStop:
              exec:
                # Give Kubernetes time to remove the pod from the Services before the broker stops.
                command: ["/bin/sh", "-c", "sleep 3"]
          resources:
            requests: { cpu: "1", memory: 1Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: data, mountPath: /var/lib/bellwether }
            - { name: config, mountPath: /etc/bellwether, readOnly: true }
      volumes:
        - name: config
          configMap:
            name: bellwether
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 50Gi

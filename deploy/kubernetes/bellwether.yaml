# Three brokers beside an existing ZooKeeper ensemble: kubectl apply -f deploy/kubernetes/bellwether.yaml
# Set the image, the ensemble in the ConfigMap and the storage size. See docs/deployment.md.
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
  # Mounted as a file: a change of it is felt after `kill -HUP 1` in each pod, or its restart.
  bellwether.toml: |
    zookeeper = "zookeeper-0.zookeeper:2181,zookeeper-1.zookeeper:2181,zookeeper-2.zookeeper:2181/bellwether"
    # Where it listens and keeps its data the image says, in variables that count more than this file (deploy/Dockerfile).
    # The NetworkPolicy below decides who reaches its ports. With TLS or a login for clients, `insecure` goes, and brokers need TLS among themselves;
    # with a login for clients also one at ZooKeeper: BELLWETHER_ZOOKEEPER_AUTH, from a Secret.
    insecure = true
    # AMQP clients always log in (`bellwether user add`). Without TLS their passwords travel in cleartext; with TLS, remove this.
    amqp-plaintext-login = true
    # The same for the web UI and the HTTP API.
    http-plaintext-login = true
---
# One name for each broker, also while it is not ready: brokers talk to each other before they serve.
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
# Where clients begin; they then go to each queue's leader by the name it tells them.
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
# The web UI and the HTTP API. A browser's session lives on one broker, so each client stays there.
apiVersion: v1
kind: Service
metadata:
  name: bellwether-management
  namespace: bellwether
spec:
  selector:
    app.kubernetes.io/name: bellwether
  sessionAffinity: ClientIP
  ports:
    - { name: http, port: 15672, targetPort: http }
---
# Never more than one broker down on purpose: with three replicas and min_isr 2, a second one would stall confirms.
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
    # Brokers among themselves.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: bellwether
      ports:
        - { protocol: TCP, port: 7400 }
        - { protocol: TCP, port: 7410 }
    # Clients: namespaces that say so.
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
  # All at once: a broker that waits for another would never see an ensemble of brokers whose majority is down.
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
      # More than drain-timeout, so that every stop is a hand-over.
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
          image: bellwether:0.1.3
          # A pod's number counts from 0, a broker's from 1; its name is what clients and brokers are told.
          command: ["/bin/sh", "-c"]
          args:
            - >-
              exec /usr/bin/bellwether serve
              --config /etc/bellwether/bellwether.toml
              --id "$((${HOSTNAME##*-} + 1))"
              --advertise "${HOSTNAME}.bellwether-brokers.bellwether.svc.cluster.local:7400"
              --peer-advertise "${HOSTNAME}.bellwether-brokers.bellwether.svc.cluster.local:7410"
          ports:
            - { name: clients, containerPort: 7400 }
            - { name: peers, containerPort: 7410 }
            - { name: admin, containerPort: 7420 }
            - { name: amqp, containerPort: 5672 }
            - { name: http, containerPort: 15672 }
          # Not ready while it starts, hands over, or has no session: clients are sent elsewhere. Nor until its copies are in sync: an update
          # goes on to the next broker when this one is ready. Queues without a leader do not count, so they keep no broker out of the Service.
          readinessProbe:
            httpGet: { path: /readyz/copies, port: admin }
            periodSeconds: 2
            failureThreshold: 2
          # Fails only for a hung shard or a failed disk: being without ZooKeeper is no reason to be killed.
          livenessProbe:
            httpGet: { path: /healthz, port: admin }
            initialDelaySeconds: 30
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          lifecycle:
            preStop:
              exec:
                # Endpoints are taken away at the same moment as the pod is told to stop: new clients go elsewhere before the hand-over begins.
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

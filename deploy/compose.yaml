# A test cluster on one host, with three ZooKeeper servers and three brokers:
#
#   docker compose -f deploy/compose.yaml up --build --wait
#   bellwether --help            # clients connect to 127.0.0.1:7400, 7401, 7402
#
# AMQP clients connect to 127.0.0.1:5672, 5673, 5674. They need a user: see `bellwether user add`
# and `bellwether user permit`.
# The web UI is at http://127.0.0.1:15672, 15673 and 15674. Its users need a tag, such as
# monitoring.
#
# This cluster survives the loss of a process, but not of the host. In production, run each
# ZooKeeper server and each broker on its own host.
name: bellwether

x-zookeeper: &zookeeper
  image: zookeeper:3.9
  restart: unless-stopped
  networks: [ensemble]
  healthcheck:
    test: ["CMD-SHELL", "zkServer.sh status"]
    interval: 5s
    timeout: 5s
    retries: 24

x-zookeeper-environment: &zookeeper-environment
  ZOO_SERVERS: server.1=zk1:2888:3888;2181 server.2=zk2:2888:3888;2181 server.3=zk3:2888:3888;2181
  # A short tick allows the brokers' session timeout of 2 s.
  ZOO_TICK_TIME: "500"
  ZOO_INIT_LIMIT: "20"
  ZOO_SYNC_LIMIT: "10"
  # Purge old snapshots and transaction logs every hour. By default ZooKeeper keeps them all.
  ZOO_AUTOPURGE_PURGEINTERVAL: "1"
  ZOO_AUTOPURGE_SNAPRETAINCOUNT: "3"

x-broker: &broker
  # `image` is omitted because parallel builds of one tag collide. The services share a build cache.
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  restart: unless-stopped
  networks: [ensemble, brokers]
  depends_on:
    zk1: { condition: service_healthy }
    zk2: { condition: service_healthy }
    zk3: { condition: service_healthy }
  # Longer than --drain-timeout, so that a stopping broker can hand over its leaderships.
  stop_grace_period: 40s
  ulimits:
    nofile: 65536

x-broker-environment: &broker-environment
  # A broker that lacks its other settings must fail, instead of starting on its own.
  BELLWETHER_STANDALONE: "false"
  BELLWETHER_ZOOKEEPER: zk1:2181,zk2:2181,zk3:2181/bellwether
  BELLWETHER_SESSION_TIMEOUT_MS: "2000"
  # No TLS: the ports are published on loopback only, and the networks are private to this project.
  BELLWETHER_INSECURE: "true"
  # For the same reason, the CLI needs no login. Remove this line if you publish a port elsewhere.
  BELLWETHER_LOGIN: "off"
  BELLWETHER_AMQP_PLAINTEXT_LOGIN: "true"
  BELLWETHER_HTTP_PLAINTEXT_LOGIN: "true"

services:
  zk1:
    <<: *zookeeper
    environment: { <<: *zookeeper-environment, ZOO_MY_ID: "1" }
    volumes: [zk1-data:/data, zk1-log:/datalog]
  zk2:
    <<: *zookeeper
    environment: { <<: *zookeeper-environment, ZOO_MY_ID: "2" }
    volumes: [zk2-data:/data, zk2-log:/datalog]
  zk3:
    <<: *zookeeper
    environment: { <<: *zookeeper-environment, ZOO_MY_ID: "3" }
    volumes: [zk3-data:/data, zk3-log:/datalog]

  broker1:
    <<: *broker
    command: ["serve", "--id", "1", "--listen", "0.0.0.0:7400", "--advertise", "127.0.0.1:7400", "--peer-advertise", "broker1"]
    environment: *broker-environment
    ports: ["127.0.0.1:7400:7400", "127.0.0.1:5672:5672", "127.0.0.1:15672:15672"]
    volumes: [broker1:/var/lib/bellwether]
  broker2:
    <<: *broker
    command: ["serve", "--id", "2", "--listen", "0.0.0.0:7401", "--advertise", "127.0.0.1:7401", "--peer-advertise", "broker2"]
    environment: *broker-environment
    ports: ["127.0.0.1:7401:7401", "127.0.0.1:5673:5672", "127.0.0.1:15673:15672"]
    volumes: [broker2:/var/lib/bellwether]
  broker3:
    <<: *broker
    command: ["serve", "--id", "3", "--listen", "0.0.0.0:7402", "--advertise", "127.0.0.1:7402", "--peer-advertise", "broker3"]
    environment: *broker-environment
    ports: ["127.0.0.1:7402:7402", "127.0.0.1:5674:5672", "127.0.0.1:15674:15672"]
    volumes: [broker3:/var/lib/bellwether]

networks:
  ensemble:
  brokers:

volumes:
  zk1-data:
  zk1-log:
  zk2-data:
  zk2-log:
  zk3-data:
  zk3-log:
  broker1:
  broker2:
  broker3:

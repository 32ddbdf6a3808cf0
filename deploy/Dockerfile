# The broker image: docker build -f deploy/Dockerfile -t bellwether .
# It runs `bellwether serve`. Pass settings as BELLWETHER_* variables, or as flags after `serve`.
# Without any cluster setting the broker is standalone, in place of RabbitMQ: see docs/start/docker.md.

FROM rust:1.100-bookworm AS build
WORKDIR /build
COPY . .
# Keep compressed line tables, so that backtraces have line numbers.
RUN CARGO_PROFILE_RELEASE_DEBUG=line-tables-only cargo build --release --locked -p bellwether-cli && objcopy --compress-debug-sections target/release/bellwether

FROM debian:bookworm-slim
# Only the health checks use curl, and an https:// issuer or login service needs the current
# certificate authorities, so their versions are not pinned.
# hadolint ignore=DL3008
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates curl \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 10001 bellwether \
    && useradd --uid 10001 --gid 10001 --home-dir /var/lib/bellwether --no-create-home --shell /usr/sbin/nologin bellwether
COPY --from=build /build/target/release/bellwether /usr/bin/bellwether
COPY deploy/rabbitmq-checks.sh /usr/local/bin/rabbitmqctl
# The binary acts as the entry point under these three names (cli/src/image/). /var/lib/rabbitmq must
# not be a VOLUME, because the entry point puts the data there whenever it is mounted.
RUN ln -s /usr/bin/bellwether /usr/local/bin/bellwether-entrypoint \
    && ln -s /usr/bin/bellwether /usr/local/bin/rabbitmq-server \
    && ln -s /usr/bin/bellwether /usr/local/bin/docker-entrypoint.sh \
    && chmod 0755 /usr/local/bin/rabbitmqctl \
    && ln -s rabbitmqctl /usr/local/bin/rabbitmq-diagnostics \
    && ln -s rabbitmqctl /usr/local/bin/rabbitmq-plugins \
    && install -d -o 10001 -g 10001 -m 0750 /var/lib/bellwether \
    && install -d -o 10001 -g 10001 -m 1777 /var/lib/rabbitmq /var/lib/rabbitmq/mnesia \
    && install -d /etc/rabbitmq/conf.d
USER 10001:10001
# Mount a persistent volume here. A broker that loses its data directory restarts empty. In a
# cluster, it then rebuilds its replicas from the other brokers.
VOLUME /var/lib/bellwether
# Listen on all interfaces. Published ports and network rules control access, also to the metrics.
# The entry point adds IPv6, and serves the metrics on port 15692 too.
ENV BELLWETHER_DATA=/var/lib/bellwether/data \
    BELLWETHER_LISTEN=0.0.0.0:7400 \
    BELLWETHER_AMQP_LISTEN=0.0.0.0:5672 \
    BELLWETHER_HTTP_LISTEN=0.0.0.0:15672 \
    BELLWETHER_PEER_LISTEN=0.0.0.0:7410 \
    BELLWETHER_ADMIN_LISTEN=0.0.0.0:7420 \
    BELLWETHER_ADMIN_INSECURE=true
EXPOSE 5672 7400 7410 7420 15672 15692
# The health check uses the readiness probe, so it fails while the broker waits for ZooKeeper.
HEALTHCHECK --interval=5s --timeout=3s --start-period=60s CMD ["curl", "--fail", "--silent", "http://127.0.0.1:7420/readyz"]
# On SIGTERM the broker hands over its leaderships. Allow more than --drain-timeout, as in `docker
# stop --time 40`.
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/local/bin/bellwether-entrypoint"]
CMD ["serve"]

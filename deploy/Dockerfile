# One broker: docker build -f deploy/Dockerfile -t bellwether .
# The image runs `bellwether serve`; settings come as BELLWETHER_* variables or as flags behind the image's name.

FROM rust:1.90-bookworm AS build
WORKDIR /build
COPY . .
# The lines of a panic are kept, in a third of the room.
RUN CARGO_PROFILE_RELEASE_DEBUG=line-tables-only cargo build --release --locked -p bellwether-cli && objcopy --compress-debug-sections target/release/bellwether

FROM debian:bookworm-slim
# curl is for the health check alone, of whichever version the base has.
# hadolint ignore=DL3008
RUN apt-get update && apt-get install --yes --no-install-recommends curl && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 10001 bellwether \
    && useradd --uid 10001 --gid 10001 --home-dir /var/lib/bellwether --no-create-home --shell /usr/sbin/nologin bellwether \
    && install -d -o 10001 -g 10001 -m 0750 /var/lib/bellwether
COPY --from=build /build/target/release/bellwether /usr/bin/bellwether
USER 10001:10001
# The journal. Put a volume here: a broker whose folder is gone comes back empty and is filled from the others.
VOLUME /var/lib/bellwether
# Within a container all addresses are its own: who reaches the metrics is decided by which ports are published, and by the network.
ENV BELLWETHER_DATA=/var/lib/bellwether/data \
    BELLWETHER_LISTEN=0.0.0.0:7400 \
    BELLWETHER_AMQP_LISTEN=0.0.0.0:5672 \
    BELLWETHER_HTTP_LISTEN=0.0.0.0:15672 \
    BELLWETHER_PEER_LISTEN=0.0.0.0:7410 \
    BELLWETHER_ADMIN_LISTEN=0.0.0.0:7420 \
    BELLWETHER_ADMIN_INSECURE=true
EXPOSE 5672 7400 7410 7420 15672
# A broker that waits for its ensemble is healthy but not ready: it is the readiness that says whether clients may come.
HEALTHCHECK --interval=5s --timeout=3s --start-period=60s CMD ["curl", "--fail", "--silent", "http://127.0.0.1:7420/readyz"]
# SIGTERM hands the queues over: give it more than --drain-timeout (docker stop --time 40).
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/bin/bellwether"]
CMD ["serve"]

#!/usr/bin/env bash
# Installs what the tests need beside Rust, and says so: a C compiler and make, ZooKeeper with a Java to run it, Python 3
# (for the client that proves docs/reference/protocol.md), and promtool, Prometheus' own judge of metrics and alert rules. Does nothing
# where it is all there.
set -euo pipefail

missing=()
command -v cc >/dev/null || missing+=(gcc libc6-dev)
command -v make >/dev/null || missing+=(make)
command -v setpriv >/dev/null || missing+=(util-linux)
command -v java >/dev/null || missing+=(default-jre-headless)
[ -e /usr/share/java/zookeeper.jar ] || missing+=(zookeeper)
# Without these a ZooKeeper server speaks no TLS.
[ -e /usr/share/java/netty-codec.jar ] || missing+=(libnetty-java)
# --chaos installs only what chaos.sh needs.
if [ "${1:-}" = --chaos ]; then
    [ ${#missing[@]} -gt 0 ] || exit 0
else
    command -v python3 >/dev/null || missing+=(python3-minimal)
    python3 -c "import ensurepip" 2>/dev/null || missing+=(python3-venv)
    command -v python3-config >/dev/null || missing+=(python3-dev)
    # Third-party AMQP clients for the failover tests, which run them with Debian's interpreter.
    /usr/bin/python3 -c "import pika" 2>/dev/null || missing+=(python3-pika)
    /usr/bin/python3 -c "import amqp" 2>/dev/null || missing+=(python3-amqp)
    /usr/bin/python3 -c "import yaml" 2>/dev/null || missing+=(python3-yaml)
    command -v mosquitto_pub >/dev/null || missing+=(mosquitto-clients)
    # The web UI's browser tests, and the type check and lint of its scripts.
    command -v chromium >/dev/null || missing+=(chromium)
    command -v chromedriver >/dev/null || missing+=(chromium-driver)
    command -v npm >/dev/null || missing+=(npm)
    command -v pgrep >/dev/null || missing+=(procps)
    command -v git >/dev/null || missing+=(git)
    command -v curl >/dev/null || missing+=(curl)
    command -v ip >/dev/null || missing+=(iproute2)
    command -v openssl >/dev/null || missing+=(openssl)
    # The LDAP tests start their own servers.
    [ -x /usr/sbin/slapd ] || missing+=(slapd)
fi
# Of the package prometheus only this one file: installed as a whole it would start a server.
promtool=no
command -v promtool >/dev/null && promtool=yes
[ ${#missing[@]} -eq 0 ] && [ "$promtool" = yes ] && command -v haproxy >/dev/null && exit 0

if ! command -v apt-get >/dev/null; then
    echo "The tests need ${missing[*]} (Debian's names), haproxy and promtool (of Debian's prometheus), and there is no apt-get here to install them." >&2
    exit 1
fi
as_root=()
if [ "$(id -u)" -ne 0 ]; then
    command -v sudo >/dev/null || { echo "Installing ${missing[*]} needs root, and there is no sudo." >&2; exit 1; }
    as_root=(sudo)
fi
# Without a configuration, the package starts no server.
[[ " ${missing[*]} " != *" slapd "* ]] || echo "slapd slapd/no_configuration boolean true" | "${as_root[@]}" debconf-set-selections
install_packages() {
    [ ${#missing[@]} -eq 0 ] && return
    echo "Installing with apt-get: ${missing[*]}"
    "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
}
# The package lists may be missing or old.
install_packages || { "${as_root[@]}" apt-get update -qq && install_packages; }
[ -e /usr/share/java/zookeeper.jar ] || { echo "ZooKeeper is still missing: /usr/share/java/zookeeper.jar" >&2; exit 1; }

[ "${1:-}" != --chaos ] || exit 0

folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
fetch_promtool() {
    (cd "$1" && apt-get -o APT::Sandbox::User=root download -qq prometheus && dpkg-deb --fsys-tarfile prometheus_*.deb | tar -x ./usr/bin/promtool)
}
if [ "$promtool" = no ]; then
    echo "Taking promtool out of Debian's prometheus"
    fetch_promtool "$folder" || { "${as_root[@]}" apt-get update -qq && fetch_promtool "$folder"; }
    "${as_root[@]}" install -m 755 "$folder/usr/bin/promtool" /usr/local/bin/promtool
fi
command -v promtool >/dev/null || { echo "promtool is still missing" >&2; exit 1; }

# The package haproxy would start a server too, so install only its libraries and its program.
fetch_haproxy() {
    (cd "$1" && apt-get -o APT::Sandbox::User=root download -qq haproxy) &&
        "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get satisfy -y -qq \
            --no-install-recommends "$(dpkg-deb --field "$1"/haproxy_*.deb Depends)" >/dev/null
}
if ! command -v haproxy >/dev/null; then
    echo "Taking haproxy out of its Debian package"
    fetch_haproxy "$folder" || { "${as_root[@]}" apt-get update -qq && fetch_haproxy "$folder"; }
    dpkg-deb --extract "$folder"/haproxy_*.deb "$folder"
    "${as_root[@]}" install -m 755 "$folder/usr/sbin/haproxy" /usr/local/bin/haproxy
fi

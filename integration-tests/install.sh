#!/usr/bin/env bash
# Installs what the tests need besides Rust, with apt-get, as root or with sudo. If nothing is
# missing, it needs neither. It only checks for Node.js, because Debian's package is too old.
#
#   install.sh              what every test needs
#   install.sh --no-node    the same, without the check for Node.js
#   install.sh --minimal    only a C compiler and ZooKeeper (alias: --chaos)
set -euo pipefail

min_node_version=26

case "$*" in
    "") tier=all ;;
    --no-node) tier=no-node ;;
    --minimal | --chaos) tier=minimal ;;
    *) echo "install.sh: unknown argument $*; use --minimal, --no-node or none." >&2; exit 2 ;;
esac

die() {
    echo "install.sh: $*" >&2
    exit 1
}

# The web UI's lints and the tests with JavaScript clients run node and npm.
require_node() {
    local version
    local advice="Install Node.js $min_node_version or later, with npm, from https://nodejs.org."
    version="$(node --version 2>/dev/null)" || die "node is not on the PATH. $advice"
    local major="${version%%.*}"
    [ "${major#v}" -ge "$min_node_version" ] || die "Node.js $version is too old. $advice"
    command -v npm >/dev/null || die "npm is not on the PATH. $advice"
}

find_missing_minimal() {
    command -v cc >/dev/null || missing+=(gcc libc6-dev)
    command -v make >/dev/null || missing+=(make)
    command -v setpriv >/dev/null || missing+=(util-linux)
    command -v java >/dev/null || missing+=(default-jre-headless)
    [ -e /usr/share/java/zookeeper.jar ] || missing+=(zookeeper)
    # ZooKeeper needs Netty for TLS.
    [ -e /usr/share/java/netty-codec.jar ] || missing+=(libnetty-java)
}

find_missing_others() {
    command -v python3 >/dev/null || missing+=(python3-minimal)
    python3 -c "import ensurepip" 2>/dev/null || missing+=(python3-venv)
    # pip compiles Qpid Proton.
    command -v python3-config >/dev/null || missing+=(python3-dev)
    # Third-party AMQP clients for the failover tests, which run them with Debian's interpreter.
    /usr/bin/python3 -c "import pika" 2>/dev/null || missing+=(python3-pika)
    /usr/bin/python3 -c "import amqp" 2>/dev/null || missing+=(python3-amqp)
    /usr/bin/python3 -c "import yaml" 2>/dev/null || missing+=(python3-yaml)
    command -v mosquitto_pub >/dev/null || missing+=(mosquitto-clients)
    # The web UI's browser tests.
    command -v chromium chromium-browser google-chrome >/dev/null || missing+=(chromium)
    command -v chromedriver >/dev/null || missing+=(chromium-driver)
    command -v pgrep >/dev/null || missing+=(procps)
    command -v git >/dev/null || missing+=(git)
    command -v curl >/dev/null || missing+=(curl)
    command -v ip >/dev/null || missing+=(iproute2)
    command -v openssl >/dev/null || missing+=(openssl)
    # The LDAP tests start their own servers.
    [ -x /usr/sbin/slapd ] || missing+=(slapd)
    command -v promtool >/dev/null || unpacked+=(promtool)
    command -v haproxy >/dev/null || unpacked+=(haproxy)
}

apt_get() {
    "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive \
        apt-get -y -qq --no-install-recommends "$@" >/dev/null
}

install_packages() {
    echo "Installing with apt-get: ${missing[*]}"
    if [[ " ${missing[*]} " == *" slapd "* ]]; then
        # Without a configuration, the package starts no server.
        echo "slapd slapd/no_configuration boolean true" | "${as_root[@]}" debconf-set-selections
    fi
    apt_get install "${missing[@]}"
}

# Extracts a package into $folder instead of installing it, which would start its server.
extract() {
    echo "Extracting the package $1"
    (cd "$folder" && apt-get -o APT::Sandbox::User=root download -qq "$1")
    dpkg-deb --extract "$folder/$1"_*.deb "$folder"
}

unpack_promtool() {
    # Debian 13 has a package for promtool. In Debian 12 it is part of the server's package.
    if [ -n "$(apt-cache madison promtool 2>/dev/null)" ]; then
        extract promtool
    else
        extract prometheus
    fi
    "${as_root[@]}" install -m 755 "$folder/usr/bin/promtool" /usr/local/bin/promtool
}

unpack_haproxy() {
    extract haproxy
    apt_get satisfy "$(dpkg-deb --field "$folder"/haproxy_*.deb Depends)"
    "${as_root[@]}" install -m 755 "$folder/usr/sbin/haproxy" /usr/local/bin/haproxy
}

# Puts Debian's package names in `missing`, programs of server packages in `unpacked`, and both in
# `wanted`.
find_missing() {
    missing=()
    unpacked=()
    find_missing_minimal
    [ "$tier" = minimal ] || find_missing_others
    wanted=("${missing[@]}" "${unpacked[@]}")
}

[ "$tier" != all ] || require_node
find_missing
[ ${#wanted[@]} -gt 0 ] || exit 0

command -v apt-get >/dev/null ||
    die "there is no apt-get here. Install these yourself (Debian's names): ${wanted[*]}"
as_root=()
if [ "$(id -u)" -ne 0 ]; then
    command -v sudo >/dev/null || die "there is no sudo. Run this script as root for: ${wanted[*]}"
    as_root=(sudo)
fi
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT

# The package lists may be missing or old. One unreachable source must not stop the installation.
apt_get update || echo "install.sh: apt-get update failed; using the lists that are here." >&2
[ ${#missing[@]} -eq 0 ] || install_packages
for program in "${unpacked[@]}"; do
    "unpack_$program"
done

find_missing
[ ${#wanted[@]} -eq 0 ] || die "still missing, or not on the PATH: ${wanted[*]}"

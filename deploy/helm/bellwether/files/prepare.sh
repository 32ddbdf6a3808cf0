# shellcheck shell=bash
# A broker's init container. Only it sees the CA's key and the Kubernetes API.
set -euo pipefail

# Runs a command, and accepts a failure whose message contains the first argument.
tolerating() {
    local output
    if output=$("${@:2}" 2>&1); then
        echo "$output"
    elif [[ $output != *"$1"* ]]; then
        echo "$output" >&2
        return 1
    fi
}

# The certificate names the broker's id in a URI, which Helm's functions cannot do.
issue_peer_certificate() {
    local id=$((${POD_NAME##*-} + 1)) directory
    directory=$(mktemp --directory --tmpdir=/run/bellwether)
    ln --symbolic /etc/bellwether/authority/{ca.crt,ca.key,cluster-id} "$directory"
    bellwether certs broker "$id" --dir "$directory" --days 3650
    mv "$directory/broker-$id.crt" /run/bellwether/peer.crt
    mv "$directory/broker-$id.key" /run/bellwether/peer.key
    cat "$directory/ca.crt" >/run/bellwether/ca.crt
    rm --recursive "$directory"
}

# No broker founds the cluster until one pod has finished all of these steps. Afterwards they are
# skipped, so that a new pod never restores a deleted user or a former password.
create_first_user() {
    local user=(bellwether user --zookeeper "$BELLWETHER_ZOOKEEPER" --timeout 2m) users
    echo "Waiting for ZooKeeper at $BELLWETHER_ZOOKEEPER"
    users=$(tolerating 'no cluster was found' "${user[@]}" list --json)
    [ -z "$users" ] || return 0
    tolerating 'already exists' "${user[@]}" --found add "$FIRST_USER" \
        --new-password-file /etc/bellwether/authority/password
    "${user[@]}" --found tags "$FIRST_USER" administrator
    "${user[@]}" --found permit "$FIRST_USER" --configure '.*' --write '.*' --read '.*'
}

issue_peer_certificate
if [ -n "${RACK_LABEL:-}" ]; then
    bellwether kubernetes node-label "$NODE_NAME" "$RACK_LABEL" >/run/bellwether/rack
fi
# A broker with data must start even if ZooKeeper is empty, because it is needed for the rebuild.
[ -e "$BELLWETHER_DATA/store.json" ] || create_first_user

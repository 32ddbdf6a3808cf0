#!/bin/sh
# The image installs this script as rabbitmqctl, rabbitmq-diagnostics and rabbitmq-plugins. It
# answers their common health checks from the broker's readiness probes. Any other command fails
# and names its equivalent.
set -eu

tool="${0##*/}"
# EX_USAGE and EX_UNAVAILABLE of sysexits.h.
usage=64 unavailable=69

fail() {
    printf '%s: %s\n' "$tool" "$2" >&2
    exit "$1"
}

equivalent() {
    case "$1" in
    add_user) echo "user add" ;;
    delete_user) echo "user delete" ;;
    change_password) echo "user passwd" ;;
    set_user_tags) echo "user tags" ;;
    set_permissions) echo "user permit" ;;
    clear_permissions) echo "user deny" ;;
    list_users | list_permissions | list_user_permissions) echo "user list" ;;
    add_vhost) echo "vhost add" ;;
    delete_vhost) echo "vhost delete" ;;
    list_vhosts) echo "vhost list" ;;
    set_policy) echo "policy set" ;;
    clear_policy) echo "policy delete" ;;
    list_policies) echo "policy list" ;;
    list_queues) echo "queue list" ;;
    purge_queue) echo "queue purge" ;;
    delete_queue) echo "queue delete" ;;
    list_exchanges) echo "exchange list" ;;
    list_bindings) echo "binding list" ;;
    list_consumers) echo "consumer list" ;;
    list_connections | list_channels) echo "connection list" ;;
    close_connection) echo "connection close" ;;
    export_definitions) echo "backup" ;;
    import_definitions) echo "restore" ;;
    cluster_status | report) echo "cluster status" ;;
    *alarms) echo "cluster status --check" ;;
    forget_cluster_node) echo "cluster retire" ;;
    observer) echo "top" ;;
    version | server_version) echo "--version" ;;
    *) echo "--help" ;;
    esac
}

[ "$tool" != rabbitmq-plugins ] ||
    fail $usage "Bellwether has no plugins. The management API and the web UI are built in.
For MQTT and STOMP, set BELLWETHER_MQTT_LISTEN, _STOMP_LISTEN or _WEBSOCKET_LISTEN.
For the stream protocol, set BELLWETHER_STREAM_LISTEN."

command='' quiet=no timeout='' unknown=''
while [ $# -gt 0 ]; do
    case "$1" in
    -q | --quiet | -s | --silent) quiet=yes ;;
    --timeout=*) timeout="${1#*=}" ;;
    -t | --timeout | -n | --node | -p | --vhost)
        [ $# -gt 1 ] || fail $usage "$1 needs a value"
        case "$1" in -t | --timeout) timeout="$2" ;; *) unknown="$1" ;; esac
        shift
        ;;
    -*) unknown="${1%%=*}" ;;
    *) if [ -z "$command" ]; then command="$1"; else unknown="${unknown:-an argument}"; fi ;;
    esac
    shift
done

unsupported="this image runs Bellwether, which does not offer '$command'."
# Even ping tests readiness, because set-ups start their applications once it succeeds. A broker
# listens on all its ports before it is ready.
probe=readyz trouble="is not ready"
case "$command" in
ping | check_running | is_running | status | node_health_check | check_port_connectivity) ;;
check_local_alarms) probe=readyz/alarms trouble="is not ready, or has an alarm" ;;
await_startup) timeout="${timeout:-300}" ;;
'') fail $usage "give a health check, such as ping. For the rest, see: bellwether --help" ;;
wait) fail $usage "$unsupported Use: rabbitmqctl await_startup" ;;
check_port_listener)
    fail $usage "$unsupported Use: rabbitmq-diagnostics check_running"
    ;;
stop | stop_app | shutdown) fail $usage "$unsupported Stop the container instead." ;;
*) fail $usage "$unsupported Use: bellwether $(equivalent "$command")" ;;
esac
[ -z "$unknown" ] ||
    fail $usage "$command checks this container's broker. It takes -q and --timeout, not $unknown"
timeout="${timeout:-10}"
case "$timeout" in *[!0-9]* | 0?*) fail $usage "--timeout must be a number of seconds" ;; esac

address="${BELLWETHER_ADMIN_LISTEN:-127.0.0.1:7420}"
address="${address%%,*}"
case "$address" in
0.0.0.0:*) address="127.0.0.1:${address##*:}" ;;
# curl tries both loopback addresses for this name.
'[::]:'*) address="localhost:${address##*:}" ;;
esac
deadline=$(($(date +%s) + timeout))
until answer="$(curl --silent --show-error --fail-with-body --noproxy '*' --max-time "$timeout" \
    "http://$address/$probe" 2>&1)"; do
    timeout=$((deadline - $(date +%s)))
    if [ "$command" != await_startup ] || [ "$timeout" -le 0 ]; then
        fail $unavailable "the broker $trouble: $answer"
    fi
    sleep 0.2
done
[ "$quiet" = yes ] || echo "$(bellwether --version) is running and ready"

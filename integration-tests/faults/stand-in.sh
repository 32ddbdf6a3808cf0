#!/bin/sh
# Stands in for ssh, docker or kubectl in tests, by the name of its link. It signals the local
# broker N whose process id is in $STAND_IN_DIR/N.pid, and which has the address 127.0.0.N.
set -eu
cd "$STAND_IN_DIR"

send() {
    kill "-$1" "$(cat "$2.pid")"
}

case "${0##*/} $*" in
    "ssh -n -o BatchMode=yes -- 127.0.0."?" sudo -n systemctl kill --kill-who=main --signal="*" bellwether")
        send "${11#*=}" "${5##*.}" ;;
    "ssh "*" systemctl start bellwether") touch "${5##*.}.start" ;;
    "docker compose kill broker"?) send KILL "${3#broker}" ;;
    "docker compose start broker"?) touch "${3#broker}.start" ;;
    "docker compose pause broker"?) send STOP "${3#broker}" ;;
    "docker compose unpause broker"?) send CONT "${3#broker}" ;;
    "kubectl get pod "*nodeName*) echo node ;;
    "kubectl get pod "*containerID*) echo "containerd://container$((${3#bellwether-} + 1))" ;;
    "kubectl run "*)
        # The helper pod sees only the test's brokers.
        processes=$(mktemp -d proc.XXXXXX)
        for file in ?.pid; do
            mkdir "$processes/$(cat "$file")"
            echo "0::/kubepods/container${file%.pid}.scope" >"$processes/$(cat "$file")/cgroup"
            # No process has the monitor's id, so a signal for it fails.
            mkdir "$processes/9999999${file%.pid}"
            echo "0::/kubepods/crio-conmon-container${file%.pid}.scope" >"$processes/9999999${file%.pid}/cgroup"
        done
        shift $(($# - 1))
        cd "$processes"
        sh -c "kill ${1#cd /proc && kill }" ;;
    *) echo "the stand-in does not know: $0 $*" >&2; exit 2 ;;
esac

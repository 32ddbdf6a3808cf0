#!/bin/sh
# Kills or freezes a broker under systemd: chaos.sh --attach ... --fault-command 'ssh.sh kill'.
# It needs ssh and sudo without a password. UNIT names another unit than bellwether.
# The packaged unit restarts a killed broker after a second.
set -eu

systemctl_there() {
    ssh -n -o BatchMode=yes -- "$CHAOS_TARGET_HOST" sudo -n systemctl "$@" "${UNIT:-bellwether}"
}

case "$*" in
    "kill begin") systemctl_there kill --signal=KILL ;;
    "kill heal") systemctl_there start ;;
    "freeze begin") systemctl_there kill --signal=STOP ;;
    "freeze heal") systemctl_there kill --signal=CONT ;;
    *) echo "usage: --fault-command '$0 kill|freeze'" >&2; exit 2 ;;
esac

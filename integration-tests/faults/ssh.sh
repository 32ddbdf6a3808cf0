#!/bin/sh
# Kills or freezes a broker under systemd: chaos.sh --attach ... --fault-command 'ssh.sh kill'.
# It needs ssh and sudo without a password. UNIT names another unit than bellwether.
# The packaged unit restarts a killed broker after a second.
set -eu

systemctl_there() {
    ssh -n -o BatchMode=yes -- "$CHAOS_TARGET_HOST" sudo -n systemctl "$@" "${UNIT:-bellwether}"
}

# Only the main process: systemd 255 can fail on the threads of a process that it has just killed.
case "$*" in
    "kill begin") systemctl_there kill --kill-who=main --signal=KILL ;;
    "kill heal") systemctl_there start ;;
    "freeze begin") systemctl_there kill --kill-who=main --signal=STOP ;;
    "freeze heal") systemctl_there kill --kill-who=main --signal=CONT ;;
    *) echo "usage: --fault-command '$0 kill|freeze'" >&2; exit 2 ;;
esac

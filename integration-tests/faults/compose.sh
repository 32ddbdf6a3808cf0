#!/bin/sh
# Kills or freezes a broker under Docker Compose: chaos.sh --attach ... --fault-command
# 'compose.sh kill'. COMPOSE_FILE names the file. A service's name is SERVICE_PREFIX and its id.
set -eu

compose() {
    docker compose "$@" "${SERVICE_PREFIX:-broker}$CHAOS_TARGET_ID"
}

case "$*" in
    "kill begin") compose kill ;;
    "kill heal") compose start ;;
    "freeze begin") compose pause ;;
    "freeze heal") compose unpause ;;
    *) echo "usage: --fault-command '$0 kill|freeze'" >&2; exit 2 ;;
esac

#!/bin/sh
# Kills or freezes a broker of the Helm chart: chaos.sh --attach ... --fault-command
# 'kubernetes.sh kill'. STATEFULSET and NAMESPACE name the brokers' StatefulSet, such as
# prod-bellwether. The default is bellwether in the current namespace.
#
# A container's first process ignores these signals from inside, and deleting its pod stops it
# gracefully. So a privileged pod on its node sends them, from HELPER_IMAGE in HELPER_NAMESPACE.
set -eu

of_pod() {
    kubectl get pod "${STATEFULSET:-bellwether}-$((CHAOS_TARGET_ID - 1))" \
        ${NAMESPACE:+"--namespace=$NAMESPACE"} --output="jsonpath={$1}"
}

send() {
    node=$(of_pod .spec.nodeName)
    container=$(of_pod '.status.containerStatuses[?(@.name=="broker")].containerID')
    container=${container##*/}
    # An empty pattern would match every process of the node. CRI-O's monitor, conmon, has the
    # container's id in its cgroup too.
    kubectl run "chaos-$$" ${HELPER_NAMESPACE:+"--namespace=$HELPER_NAMESPACE"} --rm --attach \
        --quiet --restart=Never --privileged --image="${HELPER_IMAGE:-busybox}" \
        --overrides="{\"spec\": {\"hostPID\": true, \"nodeName\": \"$node\"}}" -- \
        sh -c "cd /proc && kill -$1 \$(grep -ls ${container:?} [0-9]*/cgroup |
            xargs grep -L conmon | cut -d/ -f1)"
}

case "$*" in
    "kill begin") send KILL ;;
    "kill heal") ;; # The kubelet restarts the container.
    "freeze begin") send STOP ;;
    "freeze heal") send CONT ;;
    *) echo "usage: --fault-command '$0 kill|freeze'" >&2; exit 2 ;;
esac

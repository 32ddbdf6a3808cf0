#!/usr/bin/env bash
# Tests the Helm chart.
#
#   run.sh render [OPTION...]     lints and renders it
#   run.sh cluster [OPTION...]    installs it on a real API server, and runs its pods as processes
#                                 of $BELLWETHER_BIN (default: the release build); needs root or sudo
#
# Missing tools come from conda-forge if micromamba is installed. `--supported` only tests whether
# the tools can be had. Other options go to unittest, such as `-k PATTERN` to select tests.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

suite=${1:-}
isolated=()
case $suite in
    render) programs=(helm) packages=(kubernetes-helm=3.19) ;;
    cluster)
        programs=(helm kubectl kube-apiserver kube-controller-manager etcd)
        packages=(kubernetes-helm=4.2 kubernetes-server=1.34 kubernetes-client=1.34 etcd)
        isolated=(unshare --mount --net --pid --fork --kill-child --mount-proc)
        [ "$(id -u)" -eq 0 ] || isolated=(sudo --non-interactive "${isolated[@]}")
        ;;
    *) echo "run.sh: name the suite, render or cluster." >&2; exit 2 ;;
esac
shift

target="$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")"
tools="$target/tools/helm-$suite"
PATH="$PATH:$tools/bin:/usr/sbin"
if [ "${1:-}" = --supported ]; then
    hash "${programs[@]}" 2>/dev/null || hash micromamba 2>/dev/null || exit 1
    [ "$suite" = render ] || exec integration-tests/image/run.sh --supported
    exit 0
fi
if ! hash "${programs[@]}" 2>/dev/null; then
    echo "Installing with micromamba, into $tools: ${packages[*]}"
    micromamba create --yes --quiet --prefix "$tools" --channel conda-forge "${packages[@]}"
fi

# Helm 3 patches lists by their merge keys, which Helm 4 leaves to the server.
helm_3="$target/tools/helm-render"
if [ "$suite" = cluster ] && [ ! -x "$helm_3/bin/helm" ] && hash micromamba 2>/dev/null; then
    micromamba create --yes --quiet --prefix "$helm_3" --channel conda-forge kubernetes-helm=3.19
fi

binary="$(realpath --canonicalize-missing "${BELLWETHER_BIN:-$target/release/bellwether}")"
cd integration-tests/helm
# Debian's interpreter has pika and PyYAML.
exec "${isolated[@]}" env PATH="$PATH" BELLWETHER_BIN="$binary" PYTHONPATH=../image \
    HELM_3="$helm_3/bin/helm" KUBECONFIG=/dev/null /usr/bin/python3 -B -m unittest "test_$suite" "$@"

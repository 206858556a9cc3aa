#!/bin/sh
# Runs one buildctl command on a node that exists only for that command: buildctl-daemonless.sh build ...
#   BUILDKITD_FLAGS               flags of the node
#   BUILDCTL_CONNECT_RETRIES_MAX  seconds to wait for the node, if more than 60
#   BUILDKITD, BUILDCTL           commands to run in place of those of the image
#   ROOTLESSKIT                   a command that starts the node for a user other than root; none is needed
# shellcheck disable=SC2086 # the variables hold commands with their flags
set -eu
attempts=$((${BUILDCTL_CONNECT_RETRIES_MAX:-0} > 60 ? ${BUILDCTL_CONNECT_RETRIES_MAX:-0} : 60))
buildctl=${BUILDCTL:-buildctl}
# Without a command, the entrypoint prepares the container's cgroup and runs buildkitd.
buildkitd=${BUILDKITD:-peerbuild-entrypoint}
if [ "$(id -u)" != 0 ] && [ -n "${ROOTLESSKIT:-}" ]; then buildkitd="$ROOTLESSKIT ${BUILDKITD:-buildkitd}"; fi

directory=$(mktemp -d /tmp/buildctl.XXXXXX)
address=unix://$directory/buildkitd.sock
client='' node='' claim=''
# A pod's probe looks for BuildKit's usual socket. Of several scripts in one container, the first one gets it.
usual=/run/buildkit
[ "$(id -u)" = 0 ] || usual=${XDG_RUNTIME_DIR:-/run}/buildkit
if [ ! -e "$usual/buildkitd.sock" ] && mkdir -p "$usual" 2>/dev/null && mkdir "$usual/daemonless" 2>/dev/null; then
    address=unix://$usual/buildkitd.sock claim=$usual/daemonless
fi

# The client ends first, so that it cancels its build. The node may then still upload to the cache bucket.
finish() {
    trap - EXIT
    for process in $client $node; do
        kill "$process" 2>/dev/null || true
        wait "$process" || true
    done
    rm -rf "$directory"
    [ -z "$claim" ] || rm -rf "$claim" "$usual/buildkitd.sock"
}
trap finish EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

# The node's warnings belong in the job's log. It has no peers to drain to, and nobody could open its dashboard.
PEERBUILD_LOG_LEVEL=${PEERBUILD_LOG_LEVEL:-warn} PEERBUILD_HTTP=${PEERBUILD_HTTP:-off} \
    PEERBUILD_DRAIN_TIMEOUT=${PEERBUILD_DRAIN_TIMEOUT:-0} $buildkitd ${BUILDKITD_FLAGS:-} --addr "$address" >&2 &
node=$!

until $buildctl --addr "$address" --wait --timeout 1 debug workers >"$directory/probe" 2>&1 </dev/null; do
    if ! kill -0 "$node" 2>/dev/null; then
        echo "error: buildkitd exited before it accepted a connection; see its messages above" >&2
        exit 1
    fi
    attempts=$((attempts - 1))
    if [ $attempts = 0 ]; then
        cat "$directory/probe" >&2
        echo "error: buildkitd does not answer; raise BUILDCTL_CONNECT_RETRIES_MAX to wait longer" >&2
        exit 1
    fi
done

# A closed standard input cannot be passed on.
(true 3<&0) 2>/dev/null || exec </dev/null
# In the background, because a shell runs no trap while it waits for a foreground command. Standard input may have LLB.
{ $buildctl --addr "$address" "$@" <&3 3<&- & } 3<&0
client=$!
status=0
wait "$client" || status=$?
client=''
exit $status

#!/bin/sh
# Runs before Kubernetes stops a broker, and waits until the others can write without it. It can delay the stop, but
# not refuse it.
set -u

can_stop() {
    flowstone cluster health --without "$FLOWSTONE_NODE__ID" --allow-downtime "$@" >/dev/null
}

can_stop
# 1 means "not now". Waiting does not help a broker that is down, or a cluster without a controller.
[ $? = 1 ] || exit 0
can_stop --wait "${STOP_WAIT_SECONDS}s" || echo "stopping without a sign that the other brokers can write"

#!/bin/sh
# Starts a broker. Broker 0 also creates the users of the chart's Secrets, through its local socket.
set -eu

# Creates the user of the login $1, which users.sh has left, with the role $2. An existing user is left alone.
create_user() {
    [ -f "/run/users/$1.password" ] || return 0
    name=$(cat "/run/users/$1.username") && users=$(flowstone user list -o name) || return 1
    echo "$users" | grep -qxF -e "$name" ||
        flowstone user create "$name" --role "$2" --new-password-file "/run/users/$1.password" || return 1
    rm "/run/users/$1.password"
}

create_users() {
    until flowstone user list >/dev/null 2>&1; do sleep 1; done
    until create_user admin admin; do sleep 5; done
    # The listeners enforce permissions anyway. Without this setting, commands would warn that the cluster is open.
    until flowstone cluster config set security.access=enforce >/dev/null; do sleep 5; done
    until create_user prometheus viewer; do sleep 5; done
}

if [ -f /run/users/admin.username ]; then
    create_users &
fi
if [ -d /run/rack ]; then
    FLOWSTONE_NODE__RACK=$(cat /run/rack/name)
    export FLOWSTONE_NODE__RACK
fi
# Each broker has a node port of its own, which replaces the port of the last Kafka listener.
if [ -n "${OUTSIDE_NODE_PORT:-}" ]; then
    FLOWSTONE_ADVERTISE__KAFKA=${FLOWSTONE_ADVERTISE__KAFKA%:*}:$((OUTSIDE_NODE_PORT + 1 + FLOWSTONE_NODE__ID))
fi
# The chart's Services have the same family of addresses as that of the API server. [::] also takes IPv4.
case ${KUBERNETES_SERVICE_HOST:-} in
*:*)
    for name in CLIENT PEER ADMIN KAFKA HTTP; do
        listen=$(printenv "FLOWSTONE_LISTEN__$name") || continue
        export "FLOWSTONE_LISTEN__$name=$(echo "$listen" | sed 's/\b0\.0\.0\.0:/[::]:/g')"
    done
    ;;
esac
exec flowstone broker --config /etc/flowstone/broker.toml

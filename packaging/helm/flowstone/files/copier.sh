#!/bin/sh
# Starts a copier. Its metrics listen on the cluster's family of addresses, which is that of the API server.
set -eu

case ${KUBERNETES_SERVICE_HOST:-} in
*:*) metrics='[::]:7080' ;;
*) metrics=0.0.0.0:7080 ;;
esac
exec flowstone mirror run /etc/flowstone/copier/copier.toml --metrics "$metrics"

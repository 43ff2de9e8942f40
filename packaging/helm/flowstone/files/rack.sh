#!/bin/sh
# Writes the label RACK_LABEL of this pod's node to /run/rack/name. The image's only HTTPS client is openssl.
set -eu

token=$(cat /run/api/token)
case $KUBERNETES_SERVICE_HOST in
*:*) server="[$KUBERNETES_SERVICE_HOST]:$KUBERNETES_SERVICE_PORT" ;;
*) server=$KUBERNETES_SERVICE_HOST:$KUBERNETES_SERVICE_PORT ;;
esac
# HTTP/1.0 keeps the answer from being sent in chunks. `pretty` puts each label on a line of its own.
answer=$(
    printf '%s\r\n' "GET /api/v1/nodes/$NODE_NAME?pretty=true HTTP/1.0" "Authorization: Bearer $token" \
        "Accept: application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1" "" |
        timeout 30 openssl s_client -quiet -connect "$server" \
            -CAfile /run/api/ca.crt -no-CApath -no-CAstore -verify_return_error -verify_quiet \
            -verify_ip "$KUBERNETES_SERVICE_HOST"
) || true # openssl also fails if a whole answer ends without a TLS alert.
case $answer in
"HTTP/1."?" 200 "*) ;;
*) echo "cannot read the node $NODE_NAME from the API server: $answer" >&2 && exit 1 ;;
esac

rack=$(printf '%s\n' "$answer" | sed -n '/^    "labels": {/,/^    }/p' | grep -F "\"$RACK_LABEL\": " | cut -d '"' -f 4)
if [ -z "$rack" ]; then
    echo "the node $NODE_NAME has no label $RACK_LABEL; label the node, or change rackLabel" >&2
    exit 1
fi
echo "$rack" >/run/rack/name
echo "the rack is $rack"

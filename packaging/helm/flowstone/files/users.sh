#!/bin/sh
# Hands the logins of the chart's Secrets to broker 0, which deletes each once its user exists. No broker mounts them.
set -eu

[ "$BROKER_ID" = 0 ] || exit 0
umask 077
for login in admin prometheus; do
    [ -d "/etc/flowstone/$login" ] || continue
    cat "/etc/flowstone/$login/username" >"/run/users/$login.username"
    cat "/etc/flowstone/$login/password" >"/run/users/$login.password"
done

#!/bin/sh
# Runs one step around an installation, upgrade or rollback: `check`, `drain`, `decommission` or `autopilot`.
#
# The brokers that leave are those with an id of REPLICAS or more. The cluster is asked for them, because a rollback
# and `helm template` do not know its present size.
set -eu

resolves() {
    getent hosts "$1" >/dev/null
}

refuse() {
    echo "$1" >&2
    exit 1
}

# Sets `leaving`. If the cluster does not answer, the step ends: an upgrade may be needed to repair it.
find_leaving() {
    if ! resolves "$BROKERS_DOMAIN" || ! brokers=$(flowstone broker-admin list -o name --timeout 30s); then
        if [ "$1" = drain ] && resolves "$RELEASE-$REPLICAS.$BROKERS_DOMAIN"; then
            refuse "cannot drain broker $REPLICAS, because the cluster does not answer; repair it before you shrink it"
        fi
        echo "the cluster does not answer, so the step $1 is left to the next upgrade"
        exit 0
    fi
    leaving=
    for id in $brokers; do
        [ "$id" -lt "$REPLICAS" ] || leaving="$leaving $id"
    done
}

# Refuses a cluster beside which a broker of this image would exit. A cluster that does not answer passes, as above.
check_can_roll() {
    said=$(flowstone cluster upgrade -o name --timeout 30s 2>&1) || true
    finish="run 'flowstone cluster upgrade finish' in one of its pods, and repeat this upgrade"
    # This image's client refuses an older release, and so cannot tell its level.
    if echo "$said" | grep -q 'runs Flowstone 0\.[1-4]\.'; then
        refuse "brokers roll only from release 0.5.0; upgrade the cluster to that chart and image first, $finish"
    elif echo "$said" | grep -qx '[1-5]'; then
        refuse "brokers roll only from feature level 6, and the cluster is below it; $finish"
    fi
}

case $1 in
check)
    flowstone config check /etc/flowstone/broker.toml
    if resolves "$BROKERS_DOMAIN"; then check_can_roll; fi
    if [ "$REQUIRE_HEALTHY" = true ] && resolves "$BROKERS_DOMAIN"; then
        # --wait also fails for unfinished moves, such as the drain of an earlier attempt. They hold up no upgrade.
        flowstone cluster health --wait 30s || flowstone cluster health ||
            refuse "the cluster is not healthy; repair it, or set requireHealthy=false if this upgrade is the repair"
    fi
    ;;
drain)
    find_leaving drain
    # All drains begin before the first is awaited, so that few replicas move to a broker that leaves too.
    for id in $leaving; do flowstone broker-admin drain "$id" --dry-run >/dev/null; done
    for id in $leaving; do flowstone broker-admin drain "$id" --yes --no-wait >/dev/null; done
    for id in $leaving; do flowstone broker-admin drain "$id" --yes; done
    ;;
decommission)
    find_leaving decommission
    for id in $leaving; do flowstone broker-admin decommission "$id" --yes; done
    ;;
autopilot)
    # After an installation, the cluster and its administrator may not exist yet.
    attempts=1
    until said=$(flowstone cluster config set "autopilot.mode=$AUTOPILOT" 2>&1); do
        [ "$attempts" -lt 60 ] || refuse "cannot set the autopilot's mode: $said"
        attempts=$((attempts + 1))
        sleep 5
    done
    ;;
esac

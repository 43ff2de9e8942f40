"""The bucket answers no request for a long time, while three clients write. None of them may get an error."""

import os
import time

from harness import Context, check, expect_in, wait_for
from parcels.support.load import JAVA, LIBRDKAFKA, RUST, KafkaLoad, RustLoad
from parcels.support.run import markdown
from parcels.support.zones import Zones

OUTAGE_SECONDS = int(os.environ.get("PARCELS_OUTAGE_SECONDS", "60"))
# Seconds of load before and after the outage.
BEFORE, AFTER = 15, 40
# The rate of each client. It writes to one partition, and that is enough for its leader's parcels.
MEGABYTES = 1.5
# Seconds after which the brokers should have stopped waiting for the bucket.
SETTLING = 4


@check("parcels/outage", default=False)
def outage(context: Context) -> str:
    zones = Zones(context)
    distance, seconds = zones.distance, BEFORE + OUTAGE_SECONDS + AFTER
    for client in (JAVA, LIBRDKAFKA, RUST):
        zones.create_topic(client, 1, "bucket")
    loads = {client: KafkaLoad(zones, client, client, MEGABYTES, seconds) for client in (JAVA, LIBRDKAFKA)}
    rust = RustLoad(zones, "produce", RUST, MEGABYTES, seconds)
    time.sleep(BEFORE)
    wait_for("parcels of each client before the outage", lambda: _all_use_parcels(zones), AFTER / 2)

    with distance.away():
        began = time.time()
        time.sleep(OUTAGE_SECONDS / 2)
        health = context.start(zones.cluster.command("cluster", "health"))
        health.wait()
        time.sleep(max(0, began + OUTAGE_SECONDS - time.time()))
    ended, loaded = time.time(), distance.count("get", 206)
    expect_in("parcels", health.output() + health.errors())
    # Probes cause far fewer gets.
    wait_for("parcels after the outage", lambda: distance.count("get", 206) >= loaded + 50, AFTER)
    resumed = time.time() - ended

    rows = [[f"away for {OUTAGE_SECONDS} s", "errors", "slowest write", "p99 before", f"p99 after {SETTLING} s"]]
    rows.append(["goal", "0", "1200 ms", "", "as with `direct`"])
    for client, load in loads.items():
        load.wait()
        before, during = load.times("write", until=began - 2), load.times("write", began + SETTLING, ended)
        rows.append([client, "0", *(f"{ms:.0f} ms" for ms in (load.times("write").max, before.p99, during.p99))])
    rows.append([RUST, "0", f"{rust.finish().max:.0f} ms", "", ""])
    unanswered = sum(1 for request in distance.requests if not request.status)
    return f"{markdown(rows)}\n{unanswered} requests got no answer; parcels were back after {resumed:.0f} s"


def _all_use_parcels(zones: Zones) -> bool:
    rows = zones.cluster.json("cluster", "traffic")["topics"]
    users = {row["topic"] for row in rows if row["parcel_bytes"] > MEGABYTES * 1e6 * BEFORE / 2}
    return users >= {JAVA, LIBRDKAFKA, RUST}

"""What parcels save between brokers, and what they cost in latency, for a busy and for a quiet topic.

A wrong count fails a check. Times depend on the machine, so they are only printed beside their goals.
"""

import os

from harness import Context, check, expect, expect_equal
from parcels.support.load import CLIENTS
from parcels.support.run import markdown, run
from parcels.support.zones import Zones

MEGABYTES = float(os.environ.get("PARCELS_MEGABYTES", "10"))
SECONDS = float(os.environ.get("PARCELS_SECONDS", "30"))
QUIET_MEGABYTES = 0.1
BETWEEN_BROKERS_MAX = 0.1
SHORTER_GATHERS_MS = (200, 150)


@check("parcels/busy", default=False)
def busy(context: Context) -> str:
    zones = Zones(context)
    headings = ["between brokers", "write p50", "write p99", "to the consumer p99", "put; get", "went directly"]
    rows = [[f"{MEGABYTES:g} MB/s", *headings]]
    rows.append(["goal", f"below {BETWEEN_BROKERS_MAX}", "350 ms", "500 ms", "550 ms", "150 ms; 60 ms", ""])
    shares = []
    for client in CLIENTS:
        for replication in ("direct", "bucket"):
            it = run(zones, client, replication, MEGABYTES, SECONDS)
            times = [f"{time:.0f} ms" for time in (it.write.p50, it.write.p99, it.read.p99)]
            bucket = "; ".join(f"{it.median_ms(kind):.0f} ms" for kind in ("put", "get") if kind in it.per_second())
            direct = ", ".join(f"{reason} {share:.1%}" for reason, share in it.direct.items())
            rows.append([f"{client}, {replication}", f"{it.between_brokers:.3f}", *times, bucket, direct])
            shares.append(it.between_brokers)
    expect(min(shares[::2]) >= 2, f"the sockets did not count two copies of direct records\n{markdown(rows)}")
    expect(max(shares[1::2]) < BETWEEN_BROKERS_MAX, f"too many bytes went between brokers\n{markdown(rows)}")
    return markdown(rows)


@check("parcels/gather", default=False)
def gather(context: Context) -> str:
    """A shorter gathering lowers the latency, and takes more requests."""
    zones = Zones(context)
    rows = [["gather", "between brokers", "write p50", "write p99", "to the consumer p99", "puts a second"]]
    shares = []
    for milliseconds in SHORTER_GATHERS_MS:
        zones.set_gather(milliseconds)
        for client in CLIENTS:
            it = run(zones, client, "bucket", MEGABYTES, SECONDS)
            times = [f"{time:.0f} ms" for time in (it.write.p50, it.write.p99, it.read.p99)]
            puts = it.per_second().get("put", 0)
            rows.append([f"{milliseconds} ms, {client}", f"{it.between_brokers:.3f}", *times, f"{puts:.1f}"])
            shares.append(it.between_brokers)
    expect(max(shares) < BETWEEN_BROKERS_MAX, f"too many bytes went between brokers\n{markdown(rows)}")
    return markdown(rows)


@check("parcels/quiet", default=False)
def quiet(context: Context) -> str:
    zones = Zones(context)
    rows = [["100 KB/s", "write p50", "write p99", "to the consumer p99", "puts and gets"]]
    for client in CLIENTS:
        for replication in ("direct", "bucket"):
            it = run(zones, client, replication, QUIET_MEGABYTES, SECONDS)
            # The controller lists the bucket every five minutes, whatever the topics do.
            requests = [request for request in it.requests if request.kind != "list"]
            expect_equal(requests, [], f"requests to the bucket for {client}")
            times = [f"{time:.1f} ms" for time in (it.write.p50, it.write.p99, it.read.p99)]
            rows.append([f"{client}, {replication}", *times, "0"])
    # The same cluster does use the bucket for a busy topic.
    expect(run(zones, CLIENTS[1], "bucket", MEGABYTES, 6).per_second().get("get"), "no parcel was loaded")
    return markdown(rows)

"""The monthly bill at AWS's list prices, from the counted bytes and requests of librdkafka's producer and consumer."""

from harness import Context, check, expect
from parcels.speed import MEGABYTES, SECONDS
from parcels.support.load import LIBRDKAFKA
from parcels.support.run import Run, markdown, run
from parcels.support.zones import RACKS, Zones

HOUR, GIB = 3600, 1 << 30
MONTH = 730 * HOUR
# Dollars for a GiB between zones, and for one request. A deletion is free.
TRAFFIC = 0.02
REQUESTS = {"put": 5e-6, "list": 5e-6, "get": 0.4e-6, "delete": 0}
# Dollars a month for each byte a second: seven days in S3, and one hour on three gp3 disks that are four fifths full.
STORAGE = (7 * 24 * HOUR * 0.023 + 3 * HOUR * 0.08 / 0.8) / GIB
PARCEL_BYTES_MAX = 8 << 20


@check("parcels/bill", default=False)
def bill(context: Context) -> str:
    zones = Zones(context)
    rows = [["dollars a month", "between brokers", "clients in one zone", "requests", "storage", "sum", "counted at"]]
    totals = {}
    for replication in ("direct", "bucket"):
        runs = {rate: run(zones, LIBRDKAFKA, replication, rate, SECONDS) for rate in (1, MEGABYTES)}
        for rate, counted_at in ((1, 1), (10, MEGABYTES), (100, MEGABYTES)):
            parts = price(runs[counted_at], rate * 1e6)
            totals[replication, rate] = sum(parts)
            dollars = [f"{part:.0f}" for part in (*parts, sum(parts))]
            rows.append([f"{rate} MB/s, {replication}", *dollars, f"{counted_at:g} MB/s"])
    expect(totals["bucket", 100] < totals["direct", 100] / 2, f"parcels do not halve the bill\n{markdown(rows)}")
    return markdown(rows)


def price(counted: Run, rate: float) -> tuple[float, ...]:
    """Scales a run to `rate` bytes a second. Bytes grow with the rate, and requests only once the parcels are full."""
    assert counted.of_clients is not None
    requests = counted.per_second()
    more = max(1, rate / PARCEL_BYTES_MAX / max(requests.get("put", 0), len(RACKS)))
    traffic = rate * MONTH / GIB * TRAFFIC
    of_requests = more * MONTH * sum(REQUESTS[kind] * count for kind, count in requests.items())
    return counted.between_brokers * traffic, counted.of_clients * traffic, of_requests, rate * STORAGE

"""An edge's link is cut for most of five minutes, and its broker is killed. The centre gets each record once."""

import os
import time

from archive.support.clients import driver
from harness import Context, check, expect, numbered
from harness.feeder import Feeder
from mirror.support.copier import Mirror
from mirror.support.link import Link

SECONDS = float(os.environ.get("MIRROR_EDGE_SECONDS", "300"))


@check("mirror/edge", default=False)
def edge_with_bad_link(context: Context) -> str:
    centre, edge = context.cluster(1), context.cluster(1)
    link, broker = Link.before(context, centre.broker(1), "client"), edge.broker(1)
    link.round_trip, link.bytes_per_second = 0.1, 200_000
    edge.create_topic("sensors", 3)
    mirror = Mirror(context, {"kafka": edge.bootstrap}, centre, prefix="edge7.", to={"server": link.address})
    broker.arguments = ["--mirror", mirror.file]
    broker.restart()

    writer = driver(context, "confluent-kafka").start("stream", edge, "sensors")
    with Feeder(writer, burst=3) as feeder:
        mirror.wait_until_synced(time.time())
        began = time.monotonic()
        # Each event with its share of the whole time. The link is up for 4% of it, too short to catch up.
        for share, event in (
            (0.00, link.cut),
            (0.20, broker.restart),
            (0.40, link.repair),
            (0.42, broker.restart),
            (0.44, link.cut),
            (0.60, lambda: link.cut(refuses=True)),
            (0.70, broker.restart),
            (0.85, link.cut),
            (1.00, link.repair),
        ):
            time.sleep(max(0, began + share * SECONDS - time.monotonic()))
            event()
        repaired = time.time()
        link.bytes_per_second = 10_000_000
        mirror.wait_until_synced(repaired)
        took = time.time() - repaired
    writer.finish()
    mirror.wait_until_synced(time.time())

    copied = numbered.stored(centre, "edge7.sensors")
    expect(feeder.count > SECONDS * 10, f"only {feeder.count} records were written")
    numbered.expect_numbers(copied, range(feeder.count), "records at the centre")
    numbered.expect_same(copied, numbered.acknowledged(writer, copied), "offsets at the centre and the acknowledged ones")
    return f"{feeder.count} records, each once; in sync {took:.0f} s after the link came back"

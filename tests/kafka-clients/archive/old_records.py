"""Kafka's clients read from offset 0 of a topic whose segments are only in S3."""

from archive.support.bucket import Bucket, archiving, wait_until_offloaded
from archive.support.clients import driver
from harness import Context, check, numbered
from harness.driver import leave

RECORDS = 30_000


@check("archive/old-records", default=False)
def old_records(context: Context) -> None:
    drivers = [driver(context, name) for name in ("java-4", "kafka-go", "confluent-kafka")]
    cluster = archiving(context, 3, Bucket(context).settings())
    cluster.create_topic("clicks", 1, {"segment.bytes": "2MiB", "segment.ms": "2s", "local.retention.ms": "1s"})
    numbered.write(cluster, "clicks", range(RECORDS))
    written = [numbered.Record(0, number, number) for number in range(RECORDS)]
    wait_until_offloaded(cluster, "clicks", RECORDS)
    for client in drivers:
        consumer = client.start("consume", cluster, "clicks")
        numbered.expect_to_receive(consumer, written)
        leave(consumer)

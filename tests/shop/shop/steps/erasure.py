"""A customer's records are erased."""

import json
import struct
import time
from typing import Any

from confluent_kafka import Producer
from harness import expect, expect_equal, wait_for

from .. import forgetting, log, office, reading, traces, writing
from ..audit import eventually
from ..business import Shop
from ..catalog import step
from ..forgetting import BRIEF
from ..ledger import Place, Record, expect_booked
from ..trades.checkout import TIERED
from ..trades.customers import change


@step
def erase(shop: Shop) -> None:
    """A key of an indexed topic is erased at the primary. Its tombstone stays, and the standby repeats the erasure."""
    ledger, key = shop.ledger, shop.unique("guest")
    change(shop, key, "a private address")
    shop.trade()
    shop.primary.cli("key", "erase", "customers", key, "--yes", "--wait")
    del ledger.records[ledger.newest("customers")[key]]
    left = {place: it for place, it in reading.records(ledger, shop.primary, ["customers"]).items() if it.key == key}
    expect_equal(list(left.values()), [Record(key, None, (("flowstone-erased", b"true"),))], f"the records of {key}")
    ledger.book(left)
    eventually(lambda: shop.standby.cli("key", "erase", "customers", key, "--status"))


@step
def forget(shop: Shop) -> None:
    """One command erases a customer's orders, waiting job, dead letter and Avro key. No file or restore has them."""
    customer = Customer(shop)
    customer.erase("--yes", "--wait")
    customer.expect_forgotten()


@step
def forget_with_kill(shop: Shop) -> None:
    """The same, and the leader of the orders is killed before the records have left all disks and the archive."""
    customer = Customer(shop)
    leader = shop.primary.api.get(f"topics/{customer.orders}")["partitions"][0]["leader"]
    broker = next(it for it in shop.primary.brokers if it.id == leader)
    customer.erase("--yes")
    broker.kill()
    log.info("the killed broker has the values in %s", traces.files_with(broker.data, customer.secret))
    if len(shop.primary.brokers) > 1:
        expect(customer.receipt()["records"] != "done", "the erasure is called done while a broker is down")
    broker.start()
    if len(shop.primary.brokers) == 1:
        # No other broker can answer the command meanwhile.
        broker.wait_until_ready()
    customer.erase("--status", "--wait")
    shop.primary.wait_until_healthy()
    customer.expect_forgotten()


class Customer:
    """A customer of a new branch, whose records are on all disks and in both archives. Only a neighbour's are booked."""

    def __init__(self, shop: Shop) -> None:
        self._shop, self._branch = shop, shop.unique("branch")
        self._key, self.secret = f"{shop.unique('person')}@example.com", f"{shop.unique('house')} Elm Road".encode()
        self.orders, self._profiles = f"{self._branch}-orders", f"{self._branch}-profiles"
        self._queue = f"packing-{self._branch}"
        self._topics = [self.orders, self._profiles, f"{self._queue}.dead"]
        for name, settings in zip(self._topics, (BRIEF | TIERED, BRIEF, BRIEF)):
            office.create_topic(shop, name, 2, settings)
        office.create_queue(shop, self._queue, self.orders)
        self._write()
        self._work()
        shop.copier.wait_until_synced(time.time())
        office.back_up(shop.standby.api)
        self._backup = office.back_up(shop.primary.api)["number"]
        for site in (shop.primary, shop.standby):
            expect(traces.files_with(site.archive, self.secret), f"the search misses the archive of {site.name}")
            on_disks = [path for it in site.brokers for path in traces.files_with(it.data, self.secret)]
            expect(on_disks, f"the search misses the disks of {site.name}")
        found = json.loads(self.erase("--dry-run", "-o", "json"))["topics"]
        counts = {topic["topic"]: sum(it["records"] for it in topic["found"]) for topic in found}
        expect_equal(counts, dict(zip(self._topics, (3, 1, 1))), "the records of the dry run")

    def erase(self, *options: str) -> str:
        return self._shop.primary.cli("key", "erase", f"{self._branch}-.*", self._key, *options)

    def receipt(self) -> dict[str, Any]:
        return self._shop.primary.api.post("erasures/status", {"topics": [f"{self._branch}-.*"], "keys": [self._key]})

    def expect_forgotten(self) -> None:
        shop, receipt = self._shop, self.receipt()
        kinds = {place["kind"] for place in receipt["places"]}
        expect({"backup", "mirror"} <= kinds and receipt["all_copies"] != "done", f"a copy is not listed: {receipt}")
        self._restore()
        forgetting.expect_forgotten(shop, self.receipt, self._key, self.secret)

    def _write(self) -> None:
        """The value is compressible, so that the producer sends gzip. The orders lie in both partitions."""
        shop, subject, value = self._shop, f"{self._profiles}-key", self.secret * 20
        office.register(shop, subject, "string")
        avro = struct.pack(">biB", 0, shop.ledger.subjects[subject].versions[1][0], 2 * len(self._key))
        producer = Producer(shop.primary.kafka("ops") | writing.SETTINGS | {"compression.type": "gzip", "linger.ms": 500})
        producer.produce(self._profiles, value, avro + self._key.encode())
        for partition in (0, 0, 1):
            producer.produce(self.orders, value, self._key, partition)
        neighbour = Record(shop.unique("neighbour"), b"stays")
        shop.ledger.book(writing.send(producer, [(self.orders, neighbour), (self._profiles, neighbour)]))
        producer.close()

    def _work(self) -> None:
        """One job of each becomes a dead letter. Of the customer's others, one is done, and one waits for a day."""
        site, ledger, queue = self._shop.primary, self._shop.ledger, self._shop.ledger.queues[self._queue]
        fates = [{"outcome": "reject"}, {"outcome": "accept"}, {"outcome": "release", "delay": "1d"}]

        def work() -> bool:
            for job in site.api.post(f"queues/{self._queue}/take?count=4&wait=1s")["jobs"]:
                fate = fates.pop() if job["key"] == self._key else {"outcome": "reject"}
                site.api.post(f"queues/{self._queue}/settle", {"jobs": [{"receipt": job["receipt"]} | fate]})
                if job["key"] != self._key:
                    queue.finished[Place(job["topic"], job["partition"], job["offset"])] = queue.dead_letters
                    queue.given_up.add(job["key"])
            return not fates and bool(queue.finished)

        wait_for("the jobs of the branch", work)
        reading.progress(site, self._queue)
        letters = reading.records(ledger, site, [queue.dead_letters])
        ledger.book({place: it for place, it in letters.items() if it.key != self._key})

    def _restore(self) -> None:
        shop, original = self._shop, self._shop.primary
        restored = shop.new_site(original.archive, 1)
        restored.cli("cluster", "restore", original.id, "--backup", self._backup, "--yes")
        restored.wait_until_healthy()
        found = reading.records(shop.ledger, restored, self._topics)
        expect_booked(found, shop.ledger.of(*self._topics), "the records of a backup from before the erasure")
        restored.destroy()
        office.release_holds(original, restored)

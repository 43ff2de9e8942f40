"""Works on the queue `mail` with Kafka's share consumer."""

from confluent_kafka import AcknowledgeType, ShareConsumer
from harness.outcome import TIMEOUT

from .. import jobs, office, reading
from ..business import Shop
from ..catalog import trade
from ..jobs import Delivery
from ..ledger import Place


@trade(lambda shop: office.create_queue(shop, "mail", "mails"), stage=2)
def mail(shop: Shop) -> None:
    def take() -> list[Delivery]:
        entries = [(*reading.entry(message), message) for message in consumer.poll(1) if not message.error()]
        return [Delivery(place, *record[:2], message.delivery_count(), message) for place, record, message in entries]

    def settle(taken: list[Delivery]) -> set[Place]:
        for job in taken:
            consumer.acknowledge(job.handle, getattr(AcknowledgeType, job.outcome.upper()))
        confirmed = {(it.topic, it.partition) for it, error in consumer.commit_sync(TIMEOUT).items() if error is None}
        return {job.place for job in taken if job.place[:2] in confirmed}

    settings = {"group.id": "mail", "share.acknowledgement.mode": "explicit"}
    with ShareConsumer(shop.primary.kafka() | settings) as consumer:
        consumer.subscribe(["mails"])
        jobs.work(shop, "mail", take, settle)

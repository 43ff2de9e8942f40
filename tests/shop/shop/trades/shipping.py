"""Works on the queue `shipping` over HTTP, where a worker can also release a job with a delay."""

from .. import jobs, office
from ..business import Shop
from ..catalog import trade
from ..jobs import Delivery
from ..ledger import Place
from ..writing import write


def set_up(shop: Shop) -> None:
    office.create_topic(shop, "returns")
    office.create_queue(shop, "shipping", "parcels", "returns")
    # From the first round on, finished jobs follow an open one that has used attempts.
    write(shop, [("parcels", jobs.draw(shop)._replace(value=b"postponed", headers=()))])


@trade(set_up, stage=2)
def shipping(shop: Shop) -> None:
    def take() -> list[Delivery]:
        rows = shop.primary.clerk.post("queues/shipping/take?count=20&wait=1s")["jobs"]
        places = [Place(row["topic"], row["partition"], row["offset"]) for row in rows]
        return [
            Delivery(place, row["key"], row["value"].encode(), row["deliveries"], row["receipt"])
            for place, row in zip(places, rows)
        ]

    def settle(taken: list[Delivery]) -> set[Place]:
        rows = [
            {"receipt": job.handle, "outcome": job.outcome, "delay": f"{job.delay}s" if job.delay else None}
            for job in taken
        ]
        results = shop.primary.clerk.call("POST", "queues/shipping/settle", {"jobs": rows}, also=[409]).body["results"]
        return {job.place for job, result in zip(taken, results) if "result" in result}

    write(shop, [("returns", jobs.draw(shop, b"postponed"))])
    jobs.work(shop, "shipping", take, settle)

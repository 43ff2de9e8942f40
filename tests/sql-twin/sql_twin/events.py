"""Makes the persons, auctions and bids of Nexmark from a seed, in its proportion of 1 to 3 to 46."""

import random
from datetime import UTC, datetime, timedelta

type Record = dict[str, int | str]

COLUMNS = {
    "person": "id BIGINT, name TEXT, email TEXT, credit_card TEXT, city TEXT, state TEXT, date_time TIMESTAMP, extra TEXT",
    "auction": "id BIGINT, item TEXT, description TEXT, initial_bid BIGINT, reserve BIGINT, date_time TIMESTAMP, "
    "expires TIMESTAMP, seller BIGINT, category BIGINT, extra TEXT",
    "bid": "auction BIGINT, bidder BIGINT, price BIGINT, channel TEXT, url TEXT, date_time TIMESTAMP, extra TEXT",
    "side": "id BIGINT, label TEXT",
}
# Each topic is a stream. Those with an id are also a table, as `TOPIC_by_id`.
DECLARATIONS = "".join(f"CREATE TABLE {topic} ({columns});\n" for topic, columns in COLUMNS.items()) + "".join(
    f"CREATE TABLE {topic}_by_id ({columns}, PRIMARY KEY (id)) WITH (topic = '{topic}');\n"
    for topic, columns in COLUMNS.items()
    if topic != "bid"
)
# The events are in three equal parts, each around one of these moments. So they have each time of day, and two days.
MOMENTS = [datetime(2026, 3, day, hour, tzinfo=UTC) for day, hour in [(1, 19), (2, 0), (2, 8)]]
# Times are coarse, so that many lie exactly on the bound of a window, of a session's gap or of an auction.
TICK = timedelta(milliseconds=250)
EVENTS_PER_TICK = 5
# An event is behind its turn by less than this, which is within the grace.
DISORDER_TICKS = 12
FIRST_ID = 1000


def generate(count: int, seed: int) -> dict[str, list[Record]]:
    """Returns the records of each topic. Some bids and auctions refer to an id that comes later, or never."""
    rng = random.Random(seed)
    topics: dict[str, list[Record]] = {topic: [] for topic in COLUMNS}
    part = -(-count // len(MOMENTS))

    def word() -> str:
        return "".join(rng.choices("abcdeéß語", k=rng.randint(1, 8)))

    def price() -> int:
        return round(10 ** rng.uniform(0, 6)) * 100

    def recent(topic: str, span: int) -> int:
        return FIRST_ID + max(0, len(topics[topic]) + 1 - rng.randrange(rng.choice([4, span])))

    for number in range(count):
        ticks = (number % part - part // 2) // EVENTS_PER_TICK - rng.randrange(DISORDER_TICKS)
        time = MOMENTS[number // part] + ticks * TICK
        topic = "person" if number % 50 == 0 else "auction" if number % 50 <= 3 else "bid"
        record: Record = {"date_time": _text(time), "extra": word()}
        if topic != "bid":
            record["id"] = FIRST_ID + len(topics[topic])
        if topic == "person":
            record |= {"name": word(), "email": f"{word()}@example.com", "credit_card": str(rng.randrange(10**16))}
            record |= {"city": word(), "state": rng.choice(["AZ", "CA", "ID", "OR", "WA", "WY"])}
        elif topic == "auction":
            record |= {"item": word(), "description": word(), "initial_bid": price(), "reserve": price()}
            record |= {"expires": _text(time + rng.randrange(1, 60) * TICK), "seller": recent("person", 20)}
            record["category"] = rng.randrange(10, 15)
        else:
            channel = rng.choice(["Apple", "Google", "Facebook", "Baidu", "channel-1", "channel-2", "channel-3"])
            url = f"https://example.com/{word()}/{word()}/{word()}/item.htm?query=1"
            url += rng.choice(["", "&channel_id=", f"&channel_id={rng.randrange(100)}", "&channel_id=7&page=2"])
            record |= {"auction": recent("auction", 30), "bidder": recent("person", 100), "price": price()}
            record |= {"channel": channel, "url": url}
        topics[topic].append(record)
    topics["side"] = [{"id": auction["id"], "label": word()} for auction in topics["auction"] if rng.random() < 0.8]
    return topics


def _text(time: datetime) -> str:
    return f"{time:%Y-%m-%d %H:%M:%S.%f}"[:-3]

"""Hashtags are counted into a database while workers and brokers are killed. The table must equal a plain recount."""

import itertools
import json
import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import Context, expect, wait_for
from harness.process import Process

from . import programs
from .cassandra import Cassandra
from .postgres import Postgres

PARTITIONS = 6
WINDOW_MS = 5000
# A post is up to this much older than the one before it. The examples' grace is longer, so no post is late.
DISORDER_MS = 3000
TAGS = [f"#{word}{number}" for number in range(50) for word in ("tag", "Tag", "straße")]

# The time at which a post was written, in milliseconds since 1970, and its text.
Post = tuple[int, str]
# A hashtag, the end of a window, and the number of mentions.
Mentions = tuple[str, int, int]


def into_postgres(context: Context, kills: int) -> str:
    database = Postgres(context)
    program = programs.example("hashtags_postgres")
    window_end = "(extract(epoch from window_end) * 1000)::bigint"

    def newest_window() -> int:
        # The first worker creates the table.
        if database.query("select to_regclass('mentions') is not null") == [["f"]]:
            return 0
        return int(database.query(f"select coalesce(max({window_end}), 0) from mentions")[0][0])

    def table() -> Counter[Mentions]:
        return _mentions(database.query(f"select hashtag, {window_end}, mentions from mentions"))

    run = Run(context, program, database.address)
    posts = run.feed_under_kills(kills, newest_window)
    lines = "".join(f"{written_at}\t{text}\n" for written_at, text in posts)
    recount = database.query(f"""
        create table posts (written_at bigint, text text);
        copy posts from stdin;\n{lines}\\.
        select lower(substr(word, 2)), (written_at / {WINDOW_MS} + 1) * {WINDOW_MS}, count(*)
        from posts, unnest(string_to_array(text, ' ')) as word where word like '#%' group by 1, 2;
    """)
    return f"{kills} kills of a worker and a broker, {len(posts)} posts: {run.expect_table(table, _mentions(recount))}"


def into_cassandra(context: Context, kills: int) -> str:
    database = Cassandra(context)
    program = programs.hashtags_cassandra()
    database.query("create keyspace hashtags with replication = {'class': 'SimpleStrategy', 'replication_factor': 1}")
    database.query(
        "create table hashtags.mentions "
        "(hashtag text, window_end timestamp, mentions bigint, primary key (hashtag, window_end))"
    )
    window_end = "to_unix_timestamp(window_end)"

    def newest_window() -> int:
        return int(database.query(f"select max({window_end}) from hashtags.mentions where hashtag = 'tag0'")[0][0] or 0)

    def table() -> Counter[Mentions]:
        return _mentions(database.query(f"select hashtag, {window_end}, mentions from hashtags.mentions"))

    run = Run(context, program, database.address)
    posts = run.feed_under_kills(kills, newest_window)
    counts = Counter(
        (word[1:].lower(), (written_at // WINDOW_MS + 1) * WINDOW_MS)
        for written_at, text in posts
        for word in text.split()
        if word.startswith("#")
    )
    recount = Counter((hashtag, end, count) for (hashtag, end), count in counts.items())
    return f"{kills} kills of a worker and a broker, {len(posts)} posts: {run.expect_table(table, recount)}"


def _mentions(rows: Iterable[list[str]]) -> Counter[Mentions]:
    return Counter((hashtag, int(end), int(count)) for hashtag, end, count in rows)


class Run:
    """Three brokers, and two workers that run `program`."""

    def __init__(self, context: Context, program: Path, database: str) -> None:
        self._context = context
        self._command = [program, database]
        self._cluster = context.cluster()
        for topic in ("posts", "mentions"):
            self._cluster.create_topic(topic, PARTITIONS)
        self._folders = [context.path("worker"), context.path("worker")]
        self._workers = [self._start_worker(number) for number in range(2)]
        self._posts: list[Post] = []
        # The time of the posts. It runs ahead of the clock, so that many windows close in a short run, and so that no
        # post is late because its partition was quiet during a fault.
        self._now = int(time.time() * 1000) + 600_000

    def feed_under_kills(self, kills: int, newest_window: Callable[[], int]) -> list[Post]:
        """Sends posts during the kills, then closes all windows. Returns the posts.

        `newest_window` returns the greatest end of a window in the database.
        """

        def wait_for_progress() -> None:
            since = self._now
            self._wait_for("a newer window in the database", lambda: newest_window() > since)

        producer = self._context.start(self._cluster.command("produce", "posts", "-k", r"\t"), name="produce")
        is_over = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            feeding = pool.submit(self._feed, producer, is_over)
            try:
                wait_for_progress()
                for turn in range(kills):
                    broker, number = self._cluster.brokers[turn % 3], turn % 2
                    self._workers[number].kill()
                    broker.kill()
                    # Once, both stay dead until the other worker has taken over.
                    if turn == 1:
                        del self._workers[number]
                        wait_for_progress()
                        self._workers.insert(number, self._start_worker(number))
                    else:
                        self._workers[number] = self._start_worker(number)
                    broker.restart()
                    wait_for_progress()
            finally:
                is_over.set()
        feeding.result()
        producer.finish()
        # A window closes when every partition has a later post.
        last = json.dumps({"text": "the end", "written_at": self._now + 60_000})
        for partition in range(PARTITIONS):
            self._cluster.cli("produce", "posts", "-p", partition, input=f"{last}\n")
        return self._posts

    def expect_table(self, table: Callable[[], Counter[Mentions]], recount: Counter[Mentions]) -> str:
        """Waits until the table is complete or has a wrong row."""

        def is_decided() -> bool:
            rows = table()
            wrong = rows - recount
            expect(not wrong, f"{len(wrong)} rows are not in the recount, or are there twice: {sorted(wrong)[:5]}")
            return rows == recount

        self._wait_for(f"the {len(recount)} rows of the recount", is_decided)
        return f"{len(recount)} rows with {sum(count for _, _, count in recount)} mentions equal the recount"

    def _start_worker(self, number: int) -> Process:
        self._folders[number].mkdir(exist_ok=True)
        environment = {"FLOWSTONE_SERVER": self._cluster.servers}
        return self._context.start(self._command, f"worker-{number}", environment, self._folders[number])

    def _wait_for(self, what: str, condition: Callable[[], bool]) -> None:
        def holds() -> bool:
            for worker in self._workers:
                worker.expect_running()
            return condition()

        wait_for(what, holds)

    def _feed(self, producer: Process, is_over: threading.Event) -> None:
        """Sends about 2000 posts a second, whose time passes ten times as fast as the clock."""
        choose = random.Random(1)
        keys = itertools.count()
        while not is_over.wait(0.025):
            self._now += 250
            lines = []
            for _ in range(50):
                written_at = self._now - choose.randrange(DISORDER_MS)
                text = " ".join(["about", *choose.choices(TAGS, k=choose.randrange(4)), "and", "no#tag"])
                self._posts.append((written_at, text))
                lines.append(f"{next(keys)}\t{json.dumps({'text': text, 'written_at': written_at})}\n")
            producer.send("".join(lines))

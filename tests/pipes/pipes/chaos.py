"""Two pipes copy pgbench's tables to a second server, while tables are altered and every process is killed in turn."""

import random
import time
from collections import Counter
from collections.abc import Callable

from harness import Context, Failed, expect, wait_for
from harness.cluster import Broker, Cluster
from harness.process import Process

from . import ledger, runner, tables
from .alterations import Alterations
from .postgres import Server
from .runner import Runner
from .tail import Tail

TRANSACTIONS_PER_SECOND = 30
# A copy of the accounts takes several commits, so that a kill can come between two.
ROWS = {"pgbench_accounts": 30_000, "pgbench_tellers": 10, "pgbench_branches": 2, "pgbench_history": 100}
KEYED = [tables.ACCOUNTS, tables.TELLERS, tables.BRANCHES]
TABLES = [*(table.with_column("version", "integer default 0", "0") for table in KEYED), tables.HISTORY]
# pgbench's own transaction, with versions.
TRANSFER = rf"""
\set aid random(1, {ROWS["pgbench_accounts"]})
\set tid random(1, {ROWS["pgbench_tellers"]})
\set bid random(1, {ROWS["pgbench_branches"]})
\set delta random(-5000, 5000)
begin;
update pgbench_accounts set abalance = abalance + :delta, version = version + 1 where aid = :aid;
update pgbench_tellers set tbalance = tbalance + :delta, version = version + 1 where tid = :tid;
update pgbench_branches set bbalance = bbalance + :delta, version = version + 1 where bid = :bid;
insert into pgbench_history (tid, bid, aid, delta, mtime) values (:tid, :bid, :aid, :delta, now());
end;
"""
# A changed key, a deletion and an insertion.
MOVES = rf"""
\set moved random(1, {ROWS["pgbench_accounts"]})
\set deleted 500000 + random(1, 10)
\set inserted 500000 + random(1, 10)
update pgbench_accounts set aid = -aid where aid in (:moved, 0 - :moved);
delete from pgbench_accounts where aid = :deleted;
insert into pgbench_accounts (aid) values (:inserted) on conflict do nothing;
"""
# A kill has met work if its pipe was copying, or has committed records, within this many seconds before it.
WORK_WITHIN = 0.3
# The share of the kills that do not wait for work. They meet pipes that start or recover.
HASTY = 0.25
# The share of the other kills that come as soon as a copy begins.
AIMED = 0.5
# The most steps of alterations between two kills, and the seconds after each.
STEPS_MAX, STEP_EVERY = 8, 0.5


def run(context: Context, seconds: float, seed: int) -> None:
    print(f"seed {seed}", flush=True)
    chaos = Chaos(context, seed)
    chaos.kill_for(seconds)
    rows = chaos.expect_equal_databases()
    print(f"both databases are equal, with {rows} rows", flush=True)
    counts = ledger.judge(Tail(context, chaos.cluster, runner.topics_of("shop"), "-e", "-f", ledger.LINE).lines())
    print(f"no change is there twice, and no update is missing: {_listed(counts)}")
    for kind in ("copied rows", "inserts", "updates", "deletes"):
        expect(counts[kind], f"the topics have no {kind}")
    print(f"columns: {_listed(chaos.alterations.done)}")
    for victim, count in sorted(chaos.kills.items()):
        print(f"kills of {victim}: {count}, of which {chaos.at_work[victim]} met work")
    print(f"ok: {chaos.kills.total()} kills, {chaos.at_work.total()} at work, {chaos.in_copies} of them during a copy")


class Chaos:
    def __init__(self, context: Context, seed: int) -> None:
        self._choose, self._began = random.Random(seed), time.monotonic()
        # A killed process loses nothing that it has written, so flushes would only cost time.
        self._source = Server(context, "source", {"fsync": "off", "wal_level": "logical"}).create("shop")
        self._target = Server(context, "target", {"fsync": "off"}).create("copy")
        self._source.query("".join(table.creation() + table.insertion(ROWS[table.name]) for table in TABLES))
        self._target.query("".join(table.creation() for table in TABLES))
        self.cluster: Cluster = context.cluster()
        self._load = self._start_load()
        inward = runner.from_postgres(context, "shop", self._source, list(ROWS))
        outward = runner.to_postgres(context, "copy", "shop", self._target)
        self._inward = [Runner(context, self.cluster, inward) for _ in range(2)]
        self._outward = [Runner(context, self.cluster, outward) for _ in range(2)]
        self.alterations = Alterations(self._source, self._target, TABLES, random.Random(seed), self._is_waiting_for)
        self.kills: Counter[str] = Counter()
        self.at_work: Counter[str] = Counter()
        self.in_copies = 0

    def kill_for(self, seconds: float) -> None:
        """Goes on until the time is over, and each kind of kill has met work."""
        # For each victim: the pipe that needs it, and its kill.
        victims: dict[str, tuple[list[Runner], Callable[[], None]]] = {
            "the runner from PostgreSQL": (self._inward, lambda: self._kill_runner(self._inward)),
            "the runner to PostgreSQL": (self._outward, lambda: self._kill_runner(self._outward)),
            "a leading broker": (self._inward, lambda: self._kill_brokers([self._leader()])),
            "all brokers": (self._inward, self._kill_all_brokers),
            "the source": (self._inward, lambda: self._kill_server(self._source.server)),
            "the target": (self._outward, lambda: self._kill_server(self._target.server)),
        }
        end, turns = time.monotonic() + seconds, [next(iter(victims))]
        while time.monotonic() < end or not all(self.at_work[victim] for victim in victims):
            turns = turns or self._choose.sample(list(victims), len(victims))
            victim = turns.pop()
            is_hasty = self._choose.random() < HASTY and self.at_work[victim] > 0
            # The first kill aims at the first copy.
            if self.kills and not is_hasty:
                self._work_and_alter()
            self._kill(victim, *victims[victim], is_hasty)

    def expect_equal_databases(self) -> int:
        """Ends the load, and returns the number of rows."""
        self._wait_for("the end of the last alteration", self.alterations.advance)
        self._load.kill()
        # A commit that pgbench has sent may still take effect.
        sessions = "select 1 from pg_stat_activity where application_name = 'pgbench'"
        wait_for("the end of pgbench's sessions", lambda: not self._source.query(sessions))
        wanted = self._source.checksums(list(ROWS))

        def is_equal() -> bool:
            is_idle = not self._is_copying() and any(it.metric("lag_offsets") == 0 for it in self._outward)
            return is_idle and self._target.checksums(list(ROWS)) == wanted

        try:
            self._wait_for("equal databases", is_equal)
        except Failed as failure:
            raise Failed(f"{failure}\nsource: {wanted}\ntarget: {self._target.checksums(list(ROWS))}") from None
        return sum(int(rows) for _, rows, _ in wanted)

    def _work_and_alter(self) -> None:
        """Waits until both pipes have recovered, and takes some steps of alterations."""
        for pipe in (self._inward, self._outward):
            self._wait_for_work(pipe)
        # A copy is short, so a kill must aim at it.
        aims_at_copy = self._choose.random() < AIMED
        for _ in range(self._choose.randint(1, STEPS_MAX)):
            self.alterations.begin()
            self.alterations.advance()
            if _happens(STEP_EVERY, lambda: aims_at_copy and self._is_copying()):
                return

    def _kill(self, victim: str, pipe: list[Runner], kill: Callable[[], None], is_hasty: bool) -> None:
        is_at_work = self._is_at_work(pipe)
        if not is_at_work and not is_hasty:
            self._wait_for_work(pipe)
            is_at_work = True
        is_copying = is_at_work and self._is_copying()
        state = ", during a copy" if is_copying else "" if is_at_work else ", not at work"
        altering = f"; {self.alterations.present}" if self.alterations.present else ""
        print(f"{time.monotonic() - self._began:5.0f} s: killing {victim}{state}{altering}", flush=True)
        kill()
        self.kills[victim] += 1
        self.at_work[victim] += is_at_work
        self.in_copies += is_copying

    def _kill_runner(self, pipe: list[Runner]) -> None:
        victim = min(pipe, key=lambda it: (it.readiness() != "ready", it.metric("standby") == 1))
        victim.process.kill()
        self._pause()
        victim.start()

    def _kill_all_brokers(self) -> None:
        # A runner that finds no broker at its start ends, since its address may be wrong.
        for it in [*self._inward, *self._outward]:
            it.wait_until_connected()
        self._kill_brokers(self.cluster.brokers)

    def _kill_brokers(self, brokers: list[Broker]) -> None:
        for broker in brokers:
            broker.kill()
        self._pause()
        for broker in brokers:
            broker.start()
        for broker in brokers:
            broker.wait_until_ready()

    def _kill_server(self, server: Server) -> None:
        server.kill()
        self._pause()
        server.start()
        if server is self._source.server:
            self._load.kill()
            self._load = self._start_load()

    def _pause(self) -> None:
        """Leaves a victim down for a random time."""
        time.sleep(self._choose.choice([0, self._choose.uniform(0, 3)]))

    def _start_load(self) -> Process:
        options = ["--client=2", f"--rate={TRANSACTIONS_PER_SECOND}", "--time=1000000"]
        return self._source.pgbench({TRANSFER: 9, MOVES: 1}, *options)

    def _leader(self) -> Broker:
        leader: Broker = self.cluster.leader(self._choose.choice(["shop.pipe", "shop.public.pgbench_accounts"]))
        return leader

    def _wait_for_work(self, pipe: list[Runner]) -> None:
        self._wait_for("a pipe at work", lambda: self._is_at_work(pipe))

    def _is_at_work(self, pipe: list[Runner]) -> bool:
        self._load.expect_running()
        before = sum(it.records() for it in pipe)

        def has_worked() -> bool:
            return (pipe is self._inward and self._is_copying()) or sum(it.records() for it in pipe) > before

        return _happens(WORK_WITHIN, has_worked)

    def _is_copying(self) -> bool:
        return any(it.metric("snapshot_rows") is not None for it in self._inward)

    def _is_waiting_for(self, column: str) -> bool:
        return any(f'lacks the column "{column}"' in it.readiness() for it in self._outward)

    def _wait_for(self, what: str, condition: Callable[[], bool]) -> None:
        """Fails as soon as a runner has ended."""

        def states() -> list[str]:
            return [f"{it.process.name}: {it.readiness()}" for it in [*self._inward, *self._outward]]

        try:
            wait_for(what, lambda: states() and condition())
        except Failed as failure:
            raise Failed("\n".join([str(failure), *states()])) from None


def _happens(seconds: float, condition: Callable[[], bool]) -> bool:
    """Returns as soon as the condition holds, or else after `seconds`."""
    end = time.monotonic() + seconds
    while not condition():
        if time.monotonic() >= end:
            return False
        time.sleep(0.02)
    return True


def _listed(counts: Counter[str]) -> str:
    return ", ".join(f"{count} {what}" for what, count in sorted(counts.items()))

"""Many tellers work on few accounts while leaders are killed. The log must agree with every answer that they got."""

import json
import random
import threading
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

from harness import Context, expect, expect_equal, wait_for
from harness.process import Process

from . import programs

TELLERS = 50
ACCOUNTS = [f"account-{number}" for number in range(10)]
# Commands that a teller gets ahead of its answers, so that it is never idle.
AHEAD = 4
# Payments that must be stored after each kill, and again after the restart.
PROGRESS = 100

Record = dict[str, Any]


class Payment(NamedTuple):
    verb: str
    account: str
    cents: int
    reference: str

    def event(self) -> dict[str, Any]:
        kind = "deposited" if self.verb == "deposit" else "withdrawn"
        return {"event": kind, "cents": self.cents, "reference": self.reference}


class Teller:
    """A process that carries out payments one after the other."""

    def __init__(self, process: Process, number: int) -> None:
        self.process = process
        self.payments: list[Payment] = []
        self._number = number
        self._choose = random.Random(number)

    def top_up(self) -> None:
        for _ in range(len(self.process.lines()) + AHEAD - len(self.payments)):
            # Most payments are withdrawals, so balances stay near zero, where a decision on old state would show.
            verb = self._choose.choice(["deposit", "withdraw", "withdraw"])
            reference = f"{self._number}-{len(self.payments)}"
            self.payments.append(Payment(verb, self._choose.choice(ACCOUNTS), self._choose.randint(1, 100), reference))
            self.process.send(" ".join(map(str, self.payments[-1])) + "\n")


def check(context: Context, kills: int) -> str:
    bank = Bank(context, programs.example("bank"))
    answers = bank.work_under_kills(kills)
    log = bank.cluster.records("accounts")
    histories: dict[str, list[Record]] = defaultdict(list)
    for record in log:
        histories[record["key"]].append(record)
    outcomes = _expect_answers_in_log(answers, log)
    recount = {account: _recount(account, histories[account]) for account in ACCOUNTS}
    for account in ACCOUNTS:
        by_key = bank.cluster.cli("key", "history", "accounts", account, "-o", "json").splitlines()
        expect_equal([json.loads(line) for line in by_key], histories[account], f"the history of {account}")
    bank.expect_projection("balances", bank.projector, recount)
    bank.expect_projection("rebuilt", bank.start("project", "rebuilt"), recount)
    replicas = bank.cluster.json("verify", "keys", "accounts", "balances")
    return (
        f"{TELLERS} writers on {len(ACCOUNTS)} accounts, {kills} kills of a leader, {len(answers)} commands: "
        f"{outcomes['stored']} stored once, {outcomes['refused']} refused, "
        f"{outcomes['gave up']} gave up after conflicts, "
        f"{outcomes['error']} without a result, of which {outcomes['stored after an error']} are stored\n"
        "no balance is below zero after any event; the projection and a rebuilt one equal the recount; "
        f"the indexes of {len(replicas)} replicas agree with their logs"
    )


def _expect_answers_in_log(answers: dict[Payment, str], log: list[Record]) -> Counter[str]:
    found = defaultdict(list)
    for record in log:
        event = json.loads(record["value"])
        found[event.get("reference")].append((record["key"], record["offset"], event))
    expect_equal(sorted(key for key, _, _ in found.pop(None)), ACCOUNTS, "the opened accounts")
    outcomes: Counter[str] = Counter()
    for payment, answer in answers.items():
        stored, outcome = found.pop(payment.reference, []), answer.split()[0].rstrip(":")
        if answer.startswith("error: refused"):
            outcome = "refused"
        elif outcome == "error" and "other writers were first" in answer:
            outcome = "gave up"
        outcomes[outcome] += 1
        # Each reference is sent once. So a teller finds its own only if it was told of a conflict for a stored append.
        expect(answer != "stored before", f"{payment} got a conflict although it was stored: {stored}")
        if outcome == "stored":
            expect_equal(stored, [(payment.account, int(answer.split()[-1]), payment.event())], f"{payment}")
        elif outcome in ("refused", "gave up"):
            expect_equal(stored, [], f"{payment} after `{answer}`")
        else:
            expect(len(stored) <= 1, f"{payment} is stored {len(stored)} times after `{answer}`")
            outcomes["stored after an error"] += len(stored)
    expect(not found, f"the log has payments that no teller made: {list(found)[:5]}")
    expect(outcomes["refused"] > 0, "no withdrawal was refused, so the rule was not put to the test")
    return outcomes


def _recount(account: str, history: list[Record]) -> dict[str, int]:
    cents = 0
    for record in history:
        event = json.loads(record["value"])
        cents += {"opened": 0, "deposited": 1, "withdrawn": -1}[event["event"]] * event.get("cents", 0)
        expect(cents >= 0, f"{account} has {cents} cents after offset {record['offset']}")
    return {"cents": cents, "events": len(history)}


class Bank:
    """Three brokers, the tellers, and the process that keeps the projection."""

    def __init__(self, context: Context, program: Path) -> None:
        self._context = context
        self._program = program
        self.cluster = context.cluster()
        self.start("setup").finish()
        for account in ACCOUNTS:
            self.start("open", account).finish()
        self.projector = self.start("project", "balances")
        self._tellers = [Teller(self.start("teller"), number) for number in range(TELLERS)]

    def start(self, *words: str) -> Process:
        # Each process would start a thread for each core.
        environment = {"FLOWSTONE_SERVER": self.cluster.servers, "TOKIO_WORKER_THREADS": 1}
        return self._context.start([self._program, *words], words[0], environment)

    def work_under_kills(self, kills: int) -> dict[Payment, str]:
        """Returns each payment with its teller's answer."""
        partitions = len(self.cluster.json("partition", "list", "accounts"))
        is_over = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            feeding = pool.submit(self._feed, is_over)
            try:
                self._wait_for_progress()
                for turn in range(kills):
                    leader = self.cluster.leader("accounts", turn % partitions)
                    leader.kill()
                    if turn % 2:
                        self.projector.kill()
                        self.projector = self.start("project", "balances")
                    self._wait_for_progress()
                    leader.restart()
                    self.cluster.wait_until_healthy()
                    self._wait_for_progress()
            finally:
                is_over.set()
        feeding.result()
        answers: dict[Payment, str] = {}
        for teller in self._tellers:
            lines = teller.process.finish().splitlines()
            expect_equal(len(lines), len(teller.payments), f"the number of answers of {teller.process.name}")
            answers.update(zip(teller.payments, lines))
        return answers

    def expect_projection(self, topic: str, projector: Process, recount: dict[str, dict[str, int]]) -> None:
        """Waits until each account's balance covers all of its events, and compares it."""
        for account, wanted in recount.items():

            def complete(account: str = account, events: int = wanted["events"]) -> Any:
                get = self._context.start(self.cluster.command("key", "get", topic, account))
                balance = get.wait() == 0 and json.loads(get.output())
                return balance and balance["events"] >= events and balance

            what = f"the balance of {account} in {topic}"
            projector.wait_until(what, complete)
            expect_equal(complete(), wanted, what)

    def _feed(self, is_over: threading.Event) -> None:
        while not is_over.wait(0.05):
            for teller in self._tellers:
                teller.top_up()

    def _wait_for_progress(self) -> None:
        def stored() -> int:
            for process in [self.projector, *(teller.process for teller in self._tellers)]:
                process.expect_running()
            return sum(teller.process.output().count("stored at") for teller in self._tellers)

        wanted = stored() + PROGRESS
        wait_for(f"{PROGRESS} more stored payments", lambda: stored() >= wanted)

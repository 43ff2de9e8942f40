"""Administration of many topics, and the start of the program."""

import base64
import shutil
import struct
import time
import urllib.parse
from typing import Any

from .broker import Broker
from .inputs import written
from .kafka import Kafka, array, batch, text, unpack
from .measuring import SITE, Work, command, expect, line, output, prints, row
from .peers import kcat_peer


@row(100)
def admin(count: int) -> None:
    b, names = Broker(), [f"topic-{it:04}" for it in range(count)]
    kafka = Kafka(b)
    floor = line(
        "Kafka's CreateTopics",
        lambda: kafka.create([f"other-{it}" for it in range(count)], 3),
        b,
        check=lambda: expect(len(b.json("topic", "list")), count, "topics"),
    )
    line(
        "topic delete PATTERN",
        lambda: b("topic", "delete", "other-.*", "--yes", exits=(0, 3)),
        b,
        floor=floor,
        needed=True,
    )
    file = written(
        "state.toml",
        [f'[topics.{it}]\npartitions = 3\nconfig.retention.ms = "3d"\n' for it in names]
        + ["[acls]\n"]
        + [f'user-{it} = [{{ allow = "consume", topic = "{it}" }}]\n' for it in names],
    )
    line("apply, all new", lambda: b("apply", "-f", file), b, floor=floor, needed=True)
    kafka.populate(names, 3)
    line("1 s at rest", lambda: time.sleep(1), b, times=3)
    floor = line("kcat -L", lambda: b.kcat("-L"), b, times=3) if shutil.which("kcat") else None
    line("Kafka's Metadata", lambda: kafka.call(3, 4, struct.pack(">i?", -1, False)), b, times=3)
    for words, lines in [
        ("cluster info", None),
        ("topic list", count + 1),
        ("topic list -o wide", count + 1),
        ("topic describe topic-0001", None),
        ("partition list", 3 * count + 1),
        ("group list", count + 1),
        ("group describe group-topic-0001", None),
        ("acl list", None),
        ("cluster health", None),
        ("export", None),
        (f"apply -f {file}", None),
        ("doctor", None),
        ("consume topic-.* -e", 3 * count),
        ("key erase topic-.* nobody --dry-run", None),
        (f"debug bundle {SITE.folder}/bundle.tar.gz", None),
    ]:
        line(
            words.split(" -f ")[0].split(" /")[0],
            lambda: b(*words.split()),
            b,
            floor=floor,
            times=1 if "bundle" in words else 3,
            check=prints(lines) if lines else None,
        )
    line(
        "/metrics",
        lambda: expect("flowstone_topics" in (b.admin("/metrics") or ""), True, "whether there are metrics"),
        b,
        floor=floor,
        times=3,
    )
    requests: list[tuple[str, dict[str, Any]]] = [
        ("/topics", {"limit": 50}),
        ("/topics", {"sort": "-bytes_in", "limit": 8}),
        ("/topics/topic-0001", {}),
        ("/groups", {"sort": "-lag_seconds", "limit": 8}),
        ("/groups", {"topic": "topic-0001", "sort": "-lag"}),
        ("/cluster/health", {}),
        ("/cluster/replicas", {}),
        ("/history", {"span": "hour"}),
    ]
    for path, query in requests:
        line(
            f"GET {path} {urllib.parse.urlencode(query)}".strip(),
            lambda: b.http(path, **query),
            b,
            floor=floor,
            times=3,
        )


@row(100)
def kafka_admin(count: int) -> None:
    b, names = Broker(), [f"topic-{it:04}" for it in range(count)]
    kafka = Kafka(b)
    creation = line("CreateTopics", lambda: kafka.create(names, 3), b, needed=True)
    kafka.populate(names, 3)
    listing = line("Metadata", lambda: kafka.call(3, 4, struct.pack(">i?", -1, False)), b, times=3)

    def succeeds(api: int, version: int, body: bytes, form: str, code_at: int) -> Work:
        """Returns a call whose answer ends with an array, which must have a result without an error for each topic."""

        def call() -> None:
            results = unpack(form, kafka.call(api, version, body))[-1]
            codes = [it[1][0][code_at] if isinstance(it[1], list) else it[code_at] for it in results]
            expect(codes, [0] * count, "the codes of the results")

        return call

    def each(before: bytes = b"", after: bytes = b"") -> bytes:
        return array(before + text(it) + after for it in names)

    patience, groups = struct.pack(">i", 120_000), array(text(f"group-{it}") for it in names)
    line(
        "DescribeConfigs",
        succeeds(32, 1, each(b"\2", struct.pack(">i", -1)) + b"\0", "i[hsbs[ss?b?[ssb]]]", 0),
        b,
        floor=listing,
        times=3,
    )
    ends = array(struct.pack(">iq", it, -1) for it in range(3))
    line(
        "ListOffsets",
        succeeds(2, 1, struct.pack(">i", -1) + each(after=ends), "[s[ihqq]]", 1),
        b,
        floor=listing,
        times=3,
    )
    line(
        "ListGroups",
        lambda: expect(len(unpack("ih[ss]", kafka.call(16, 1, b""))[2]), count, "groups"),
        b,
        floor=listing,
        times=3,
    )
    line("DescribeGroups", succeeds(15, 0, groups, "[hssss[sssBB]]", 0), b, floor=listing, times=3)

    def fetch_offsets() -> None:
        for answer in kafka.calls(9, 2, [text(f"group-{it}") + struct.pack(">i", -1) for it in names]):
            expect(len(unpack("[s[iqsh]]", answer)[0][0][1]), 3, "offsets")

    def describe_log_dirs() -> None:
        topics = unpack("i[hs[s[iqq?]]]", kafka.call(35, 1, struct.pack(">i", -1)))[1][0][2]
        expect(sum(it[0].startswith("topic-") for it in topics), count, "topics")

    line("OffsetFetch of each group", fetch_offsets, b, floor=listing, times=3)
    line("DescribeLogDirs", describe_log_dirs, b, floor=listing, times=3)
    change = array([text("retention.ms") + b"\0" + text("259200000")])
    line("IncrementalAlterConfigs", succeeds(44, 0, each(b"\2", change) + b"\0", "i[hsbs]", 0), b, floor=creation)
    line(
        "CreatePartitions",
        succeeds(37, 0, each(after=struct.pack(">ii", 4, -1)) + patience + b"\0", "i[shs]", 1),
        b,
        floor=creation,
    )
    acls = array(b"\2" + text(it) + b"\3" + text(f"User:{it}") + text("*") + b"\3\3" for it in names)
    line("CreateAcls", succeeds(30, 1, acls, "i[hs]", 0), b, floor=creation, needed=True)
    any_acl = b"\1" + text(None) + b"\1" + text(None) + text(None) + b"\1\1"
    line(
        "DescribeAcls",
        lambda: expect(len(unpack("ihs[bsb[ssbb]]", kafka.call(29, 1, any_acl))[3]), count, "ACLs"),
        b,
        floor=listing,
        times=3,
    )
    line("DeleteAcls", succeeds(31, 1, acls, "i[hs[hsbsbssbb]]", 0), b, floor=creation)
    firsts = array(struct.pack(">iq", it, 1) for it in range(3))
    line("DeleteRecords", succeeds(21, 0, each(after=firsts) + patience, "i[s[iqh]]", 2), b, floor=creation)
    line("DeleteGroups", succeeds(42, 0, groups, "i[sh]", 1), b, floor=creation)
    line("DeleteTopics", succeeds(20, 1, each() + patience, "i[sh]", 1), b, floor=creation)


@row(100)
def undeleting(count: int) -> None:
    b, names = Broker("cluster.undelete_window=1d"), [f"topic-{it:04}" for it in range(count)]
    kafka, tenth = Kafka(b), max(1, count // 10)
    floor = line("Kafka's CreateTopics", lambda: kafka.create(names, 3), b, needed=True)
    kafka.populate(names, 3)

    def keeps(number: int) -> Work:
        return lambda: expect(b.http("/deleted/topics", limit=1)["total"], number, "deleted topics")

    def for_each(verb: str, topics: list[str], *flags: str) -> None:
        for name in topics:
            b("topic", verb, name, *flags)

    line(
        "topic delete PATTERN",
        lambda: b("topic", "delete", "topic-.*", "--yes"),
        b,
        floor=floor,
        check=keeps(count),
        needed=True,
    )
    line("1 s at rest", lambda: time.sleep(1), b, times=3)
    line("topic list --deleted", lambda: b("topic", "list", "--deleted"), b, times=3, check=prints(count + 1))
    line("GET /deleted/topics", lambda: b.http("/deleted/topics", sort="-deleted_at_ms", limit=50), b, times=3)
    line(
        "topic undelete, a tenth",
        lambda: for_each("undelete", names[:tenth]),
        b,
        floor=floor,
        check=b.has(names[0], 3),
        needed=True,
    )
    line(
        "topic purge, a tenth",
        lambda: for_each("purge", names[-tenth:], "--yes"),
        b,
        floor=floor,
        check=keeps(count - 2 * tenth),
    )


@row(50)
def spaces(count: int) -> None:
    b, teams = Broker(), [f"team-{it:04}" for it in range(count)]
    kafka, one = Kafka(b), batch(b"v")
    floor = line("CreateTopics, no spaces", lambda: kafka.create([f"{it}-free" for it in teams], 3), b, needed=True)

    def write(suffix: str) -> None:
        for team in teams:
            kafka.produce(team + suffix, [one] * 10)

    writes = line("writes, no spaces", lambda: write("-free"), b)

    def create() -> None:
        for team in teams:
            b(
                "space",
                "create",
                team,
                "--prefix",
                f"{team}.",
                "--owner",
                f"Role:{team}",
                "--partitions",
                100,
                "--disk",
                "1GB",
                "--in",
                "100MB",
                "--groups",
                10,
            )

    line("space create, each", create, b, needed=True)
    line(
        "CreateTopics, one in each space",
        lambda: kafka.create([f"{it}.t" for it in teams], 3),
        b,
        floor=floor,
        needed=True,
    )
    line("writes, in each space", lambda: write(".t"), b, floor=writes, check=b.has(f"{teams[0]}.t", 10))
    line("1 s at rest", lambda: time.sleep(1), b, times=3)
    line("space list", lambda: b("space", "list"), b, times=3, check=prints(count + 1))
    line("space describe", lambda: b("space", "describe", teams[0]), b, times=3)
    line("GET /spaces", lambda: expect(b.http("/spaces", sort="name", limit=50)["total"], count, "spaces"), b, times=3)
    line("/metrics", lambda: expect(b.admin("/metrics") is not None, True, "whether there are metrics"), b, times=3)


@row(100)
def starts(count: int) -> None:
    b, times = Broker(), count // 50
    floor = line("true", lambda: command("true"), times=times)
    for words in "--version", "--help", "topic create --help", "docs troubleshooting", "docs --search disk full":
        line(
            words,
            lambda: command(SITE.program, *words.split()),
            floor=floor,
            times=times,
            check=lambda: expect(bool(output()), True, "any output"),
        )
    b.topic("t", 1)
    one = written("one", "x\n")
    kcat = kcat_peer("kcat -P, one record", b, "-P", "-t", "t", stdin=one)
    line("produce, one record", lambda: b("produce", "t", stdin=one), b, floor=kcat, times=times, needed=True)
    line("consume, one record", lambda: b("consume", "t", "-n", 1), b, floor=kcat, times=times, check=prints(1))
    floor = line("topic list", lambda: b("topic", "list"), b, times=times)
    secret = written("password", "a-password-for-measuring")
    b("user", "create", "ann", "--role", "admin", "--new-password-file", secret)
    line(
        "topic list, with SCRAM",
        lambda: b("topic", "list", "--user", "ann", "--password-file", secret),
        b,
        floor=floor,
        times=times,
    )
    floor = line("Kafka connections", lambda: [Kafka(b).call(18, 0, b"") for _ in range(count)], b)
    line(
        "Kafka connections, with SCRAM",
        lambda: [Kafka(b).scram("ann", secret.read_text()) for _ in range(count)],
        b,
        floor=floor,
    )
    floor = line("HTTP requests", lambda: [b.http("/topics/t") for _ in range(count)], b)
    login = {"Authorization": "Basic " + base64.b64encode(b"ann:" + secret.read_bytes()).decode()}
    line(
        "HTTP requests, with a password",
        lambda: [b.http("/topics/t", headers=login) for _ in range(count)],
        b,
        floor=floor,
    )

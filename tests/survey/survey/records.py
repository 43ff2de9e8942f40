"""Writing and reading records: formats, schemas, codecs, compaction, seeking and transactions."""

import base64
import json
import struct
import threading

from .broker import Broker, bare_read, register
from .inputs import BEGAN_MS, RARE, SCHEMAS, order, orders, written
from .kafka import Kafka, array, batch, text
from .measuring import SITE, digest, expect, line, output, prints, row, until
from .peers import kcat_peer, python_peer
from .web import console


@row(100_000)
def lines(count: int) -> None:
    b = Broker()
    plain, keyed, as_json = orders(count), orders(count, "keyed"), orders(count, "json")
    b.topic("t")
    kcat = kcat_peer("kcat -P", b, "-P", "-t", "t", "-K", "|", stdin=keyed, check=b.has("t", count))
    for name, flags, given in [
        ("produce", [], plain),
        ("produce --input json", ["--input", "json"], as_json),
        ("produce --transactional-id", ["-k", "|", "--transactional-id", "x"], keyed),
    ]:
        b.topic("t")
        line(
            name,
            lambda: b("produce", "t", *flags, stdin=given),
            b,
            floor=kcat,
            check=lambda: (b("consume", "t", "-e"), prints(count)()),
        )
    b.topic("t")
    line("produce -k", lambda: b.fill("t", count), b, floor=kcat, check=b.has("t", count), needed=True)
    same = lambda: expect(digest(SITE.folder / "out"), digest(plain), "the checksum of the values")
    floor = None
    for name, flags, kcat_flags, check in [
        ("", [], [], same),
        (" -f", ["-f", "%p %o %T %k %v\\n"], ["-f", "%p %o %T %k %s\\n"], prints(count)),
        (" -o json", ["-o", "json"], ["-J"], prints(count)),
    ]:
        kcat = kcat_peer(f"kcat -C{name}", b, "-C", "-t", "t", "-e", *kcat_flags, check=check)
        read = line(f"consume{name}", lambda: b("consume", "t", "-e", *flags), b, floor=kcat, check=check)
        floor = floor if name else read
    line("consume -g", lambda: b("consume", "t", "-e", "-g", "g"), b, floor=floor, check=same)
    line("consume --from -10", lambda: b("consume", "t", "-e", "--from", "-10"), b, times=3, check=prints(80))
    if count <= 100_000:  # The command takes no more.
        b.topic("copy")
        line(
            "topic resend",
            lambda: b("topic", "resend", "t", "--to", "copy", "--from", "start", "--yes"),
            b,
            floor=floor,
            check=b.has("copy", count),
        )


@row(30_000)
def schemas(count: int) -> None:
    b, plain, rare = Broker(), orders(count), count // RARE
    b.topic("t")
    write = line("produce", lambda: b("produce", "t", stdin=plain), b, check=b.has("t", count), needed=True)
    read = line("consume", lambda: b("consume", "t", "-e"), b, check=prints(count))
    setup = "import fastavro, io, json\nschema = fastavro.parse_schema(json.loads(sys.argv[2])); out = io.BytesIO()\n"
    encode = "for it in open(sys.argv[1]): fastavro.schemaless_writer(out, schema, json.loads(it))\n"
    encoders = {
        "avro": python_peer("fastavro, JSON to Avro", "fastavro", f"{setup}began()\n{encode}", plain, SCHEMAS["avro"])
    }
    decoders = {
        "avro": python_peer(
            "fastavro, Avro to JSON",
            "fastavro",
            f"{setup}{encode}began(); out.seek(0)\n"
            f"for _ in range({count}): json.dumps(fastavro.schemaless_reader(out, schema))",
            plain,
            SCHEMAS["avro"],
        )
    }
    python_peer(
        "orjson, parsing only",
        "orjson",
        "import orjson\nbegan()\nfor it in open(sys.argv[1], 'rb'): orjson.loads(it)",
        plain,
    )
    for kind in SCHEMAS:
        register(b, kind, kind)
        b.topic(kind)
        line(
            f"produce --schema, {kind}",
            lambda: b("produce", kind, "--schema", "latest", stdin=plain),
            b,
            floor=encoders.get(kind) or write,
            check=b.has(kind, count),
            needed=True,
        )

        def is_decoded() -> None:
            prints(count)()
            with open(SITE.folder / "out") as file:
                found = json.loads(next(file))
            expect(found, json.loads(order(found["id"], count)[1]), "a decoded record")

        line(
            f"consume --decode, {kind}",
            lambda: b("consume", kind, "-e", "--decode"),
            b,
            floor=decoders.get(kind) or read,
            check=is_decoded,
        )
        line(
            f"consume --filter, {kind}",
            lambda: b("consume", kind, "-e", "--decode", "--filter", "value.total > 9999"),
            b,
            floor=read,
            check=prints(rare),
        )
        line(f"console search, {kind}", lambda: console(b, kind, rare, filter="value.total > 9999"), b, floor=read)
        line(f"console search for a word, {kind}", lambda: console(b, kind, rare, filter="declined"), b, floor=read)
        b("consume", kind, "-n", 1000, "-o", "json")
        values = [json.loads(it)["value"] for it in output().split("\n")[:-1]]
        encoded, unchecked = (
            batch(*(it.encode() if isinstance(it, str) else base64.b64decode(it["base64"]) for it in values)),
            None,
        )
        for level in "none", "id", "full":
            b.topic(kind, 1, f"flowstone.schema.value={level}")
            checked = line(
                f"validation {level}, {kind}",
                lambda: Kafka(b).produce(kind, [encoded] * (count // 1000)),
                b,
                floor=unchecked,
                check=b.has(kind, count),
            )
            unchecked = unchecked or checked


@row(30_000)
def codecs(count: int) -> None:
    b, keyed = Broker(), orders(count, "keyed")
    b.topic("t")
    write = line("produce", lambda: b.fill("t", count), b, check=b.has("t", count), needed=True)
    for codec in "gzip", "snappy", "lz4", "zstd":
        b.topic("t")
        kcat = kcat_peer(
            f"kcat -P, {codec}", b, "-P", "-t", "t", "-K", "|", "-z", codec, stdin=keyed, check=b.has("t", count)
        )
        b.topic("t")
        line(
            f"produce, {codec}",
            lambda: b.fill("t", count, "--compression", codec),
            b,
            floor=kcat or write,
            check=b.has("t", count),
            needed=True,
        )
        kcat = kcat_peer(f"kcat -C, {codec}", b, "-C", "-t", "t", "-e", check=prints(count))
        line(f"consume, {codec}", lambda: b("consume", "t", "-e"), b, floor=kcat, check=prints(count))
        b.topic("t", 8, f"compression.type={codec}")
        line(
            f"broker compresses, {codec}",
            lambda: b.fill("t", count),
            b,
            floor=write,
            by="broker",
            check=b.has("t", count),
        )
    headers = [part for it in range(30) for part in ("-H", f"header-{it}=value-{it}")]
    large = written(
        "large",
        (
            " ".join(order(it * 4500 + part, count)[1] for part in range(4500))[:900_000] + "\n"
            for it in range(count // 3000)
        ),
    )
    for name, flags, given, number in [
        ("30 headers", headers, orders(count), count),
        ("900 kB", [], large, count // 3000),
        ("100 bytes", [], written("small", (f"{it:0100}\n" for it in range(count))), count),
    ]:
        b.topic("t")
        kcat = kcat_peer(f"kcat -P, {name}", b, "-P", "-t", "t", *flags, "-l", given, check=b.has("t", number))
        b.topic("t")
        line(
            f"produce, {name}",
            lambda: b("produce", "t", *flags, stdin=given),
            b,
            floor=kcat,
            check=b.has("t", number),
            needed=True,
        )
        kcat = kcat_peer(f"kcat -C -J, {name}", b, "-C", "-t", "t", "-e", "-J", check=prints(number))
        line(
            f"consume -o json, {name}",
            lambda: b("consume", "t", "-e", "-o", "json"),
            b,
            floor=kcat,
            check=prints(number),
        )


@row(100_000)
def compaction(count: int) -> None:
    b = Broker()
    given = written("twice", (f"k-{it * 7919 % (count // 2)}|{order(it, count)[1]}\n" for it in range(count)))
    for codec in "none", "zstd":
        b.topic("t", 1, f"segment.bytes={count * 10}")
        b("produce", "t", "-k", "|", "--compression", codec, stdin=given)
        floor, passes = bare_read(b, "t"), b.metric("compactions_total")

        def compact() -> None:
            b("topic", "alter", "t", "-c", "cleanup.policy=compact", "-c", "min.cleanable.dirty.ratio=0.5", "--yes")
            until(lambda: b.metric("compactions_total") > passes, "a compaction", pause=0.25)

        def is_clean() -> None:
            b("consume", "t", "-e", "-f", "%k\\n")
            keys = output().split()
            expect((len(set(keys)), len(keys) < count), (count // 2, True), "keys left, and whether records are gone")

        line(f"compaction, {codec}", compact, b, floor=floor, check=is_clean)


@row(100_000)
def seek(count: int) -> None:
    b = Broker()
    kafka = Kafka(b)
    for codec in "none", "zstd":
        b.topic("t", 1)
        b("produce", "t", "--input", "json", "--compression", codec, stdin=orders(count, "json"))
        floor = line(
            "200 end offsets", lambda: [expect(kafka.offset_at("t", 1, -1), [count], "the end") for _ in range(200)], b
        )
        line(
            f"200 offsets by time, {codec}",
            lambda: [
                expect(kafka.offset_at("t", 1, BEGAN_MS + it * 360_000), [it * count // 200], "the offset")
                for it in range(200)
            ],
            b,
            floor=floor,
        )
    floor = line(
        "consume --from OFFSET -n 1",
        lambda: b("consume", "t", "--from", count // 2, "-n", 1),
        b,
        times=5,
        check=prints(1),
    )
    line(
        "consume --from TIME -n 1",
        lambda: b("consume", "t", "--from", f"@{BEGAN_MS + 36_000_000}", "-n", 1, "-f", "%o"),
        b,
        times=5,
        floor=floor,
        check=lambda: expect(output(), str(count // 2), "the offset"),
    )


@row(500)
def aborted(count: int) -> None:
    b, value, done = Broker(), order(1, 10)[1].encode(), []
    b.topic("t", 1)

    def transact(name: str) -> None:
        kafka = Kafka(b)
        kafka.succeed(10, 1, text(name) + b"\1", 4)
        producer = struct.unpack(">qh", kafka.succeed(22, 0, text(name) + struct.pack(">i", 60000), 4)[6:])
        who = text(name) + struct.pack(">qh", *producer)
        for number in range(count // 10):
            kafka.succeed(24, 0, who + array([text("t") + array([struct.pack(">i", 0)])]), -2)
            kafka.produce("t", [batch(value, producer=producer, sequence=number)], name)
            kafka.succeed(26, 0, who + bytes([number % 10 == 9]), 4)
        done.append(name)

    def write() -> None:
        threads = [threading.Thread(target=transact, args=[f"x-{it}"]) for it in range(10)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        expect(len(done), 10, "producers that have finished")
        until(lambda: b.metric("transactions_open") == 0, "the end of all transactions")

    line("transactions, nine in ten aborted", write, b, needed=True)
    floor = line(
        "consume, uncommitted",
        lambda: b("consume", "t", "-e", "--isolation", "read_uncommitted"),
        b,
        times=3,
        check=prints(count),
    )
    line("consume, committed", lambda: b("consume", "t", "-e"), b, floor=floor, times=3, check=prints(count // 10))
    kcat_peer("kcat -C, committed", b, "-C", "-t", "t", "-e", check=prints(count // 10))
    line(
        "consume --from -10, committed",
        lambda: b("consume", "t", "-e", "--from", "-10"),
        b,
        floor=floor,
        times=3,
        check=prints(10),
    )
    line("console's first page, committed", lambda: console(b, "t", 50, limit=50), b, floor=floor, times=3)

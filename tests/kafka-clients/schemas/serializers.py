"""Confluent's serializers and franz-go's `sr` read what the others and the command line have written."""

import base64
import json
import re

from harness import Context, check, expect, expect_equal, expect_in
from schemas.support.programs import ALL, FILES, Json, Program
from schemas.support.shop import AVRO, FORMATS, JSON, ORDER, PROTOBUF, Format, Shop, http_listener, schema_id
from security.support.logins import Librdkafka
from security.support.secured import SecuredCluster

VALIDATING = {"flowstone.schema.value": "full"}
PLAIN_STRING = {"value": b"no schema".hex(), "headers": {}}


def uses_file(program: Program, format: Format) -> bool:
    """The others derive a schema from the value."""
    return format == PROTOBUF or program.name in ("python", "franz-go")


@check("schemas/python")
def python(context: Context) -> None:
    exchange(Shop(context, ["python"]))


@check("schemas/defaults", default=False)
def defaults(context: Context) -> None:
    exchange(Shop(context, ALL))


def exchange(shop: Shop) -> None:
    """Each program registers its schema, and writes to a topic that validates: with a prefix, and with a header."""
    shop.create_addresses(AVRO, JSON)
    for format in FORMATS:
        values, ids = format.values(), set()
        for program in shop.programs:
            topic = f"{program.name}-{format.name}"
            shop.cluster.create_topic(topic, config=VALIDATING)
            prefixed = shop.write(program, topic, format, values)
            with_header = shop.write(program, topic, format, values, header=True)
            expect(all(record["headers"] for record in with_header), f"{program.name} has written no header")
            errors = [None] * len(values)
            shop.send(topic, [*prefixed, PLAIN_STRING, *with_header], [*errors, "INVALID_RECORD", *errors])
            shop.produce(topic, values)
            shop.expect_all_to_read(topic, format, values * 3)
            # Go's text has the nested messages at other indexes than the file, so it is another schema.
            if uses_file(program, format) and program.name != "go":
                ids.add(schema_id(prefixed[0]))
        expect_equal(len(ids), 1, f"number of ids that {format.file} has got")


@check("schemas/registered", default=False)
def registered(context: Context) -> None:
    """The command line registers, and programs may not."""
    shop = Shop(context, ALL)
    shop.create_addresses(*FORMATS)
    for format in FORMATS:
        topic, values = format.name, format.values()
        shop.cluster.create_topic(topic, config=VALIDATING)
        for program in shop.programs:
            refusal = program.attempt("write", shop.request(topic, format, known=True, **values[0]))
            expect_in("404", refusal.get("error", ""))
        shop.create_schema(topic, format)
        # With `use.latest.version`, Python's serializer does not find a nested message.
        outer, written = values[:2], []
        for program in shop.programs:
            shop.send(topic, shop.write(program, topic, format, outer, latest=True))
            written += outer
            if uses_file(program, format):
                shop.send(topic, shop.write(program, topic, format, values, known=True))
                written += values
        shop.expect_all_to_read(topic, format, written)


@check("schemas/strategies", default=False)
def strategies(context: Context) -> None:
    """The broker looks in the subject that each serializer has chosen. franz-go has no strategies."""
    shop = Shop(context, ALL[:3])
    shop.create_addresses(AVRO, JSON)
    for strategy, setting in (("RECORD", "record"), ("TOPIC_RECORD", "topic-record")):
        for format in FORMATS:
            topic, written = f"{setting}-{format.name}", []
            shop.cluster.create_topic(topic, config=VALIDATING | {"flowstone.schema.subjects": setting})
            for program in shop.programs:
                if format == JSON and not uses_file(program, format):
                    # A derived schema has no `title`, and so no name.
                    continue
                # Go and JavaScript name the subject after the first message of the file, whichever they write.
                values = format.values() if program is shop.python else format.values()[:1]
                shop.send(topic, shop.write(program, topic, format, values, strategy=strategy))
                written += values
            shop.expect_all_to_read(topic, format, written)
            if strategy == "RECORD":
                # All formats have this name.
                shop.cluster.cli("schema", "delete", "shop.Order")


@check("schemas/evolution", default=False)
def evolution(context: Context) -> None:
    shop = Shop(context, ALL)
    shop.create_addresses(*FORMATS)
    # The type of `total` in the file, and in a version before it.
    changes = {AVRO: ('"long"', '"boolean"'), JSON: ('"integer"', '"boolean"'), PROTOBUF: ("int64", "string")}
    for format, (old, new) in changes.items():
        shop.create_schema(format.name, format, old, new)
        for program in shop.programs:
            error = program.attempt("write", shop.request(format.name, format, **format.values()[0])).get("error", "")
            expect_in("409", error)
            expect_in("version 1", error)
            if uses_file(program, format):
                expect_in("total", error)

    # A reader of the second version gets the default of the field that the first one lacks.
    shop.cluster.create_topic("orders", config=VALIDATING)
    weight = re.findall(r'.*"weight".*', (FILES / AVRO.file).read_text())[0]
    shop.create_schema("orders", AVRO, weight, "")
    first: list[Json] = [{"value": {name: value for name, value in ORDER.items() if name != "weight"}}]
    shop.produce("orders", first)
    shop.send("orders", shop.write(shop.python, "orders", AVRO, AVRO.values()))
    shop.produce("orders", first, version="1")
    shop.expect_all_to_read("orders", AVRO, first + AVRO.values() + first)
    [record] = shop.fetch("orders", 1)
    for program in shop.programs[:3]:
        answer = program.call("read", shop.request("orders", AVRO, record=record, latest=True))
        expect_equal(answer["value"], ORDER | {"weight": 1}, f"the old record as {program.name} resolves it")


@check("schemas/bytes", default=False)
def only_bytes(context: Context) -> None:
    """Confluent's serializers depart from Avro's encoding if the whole schema is `bytes`."""
    shop = Shop(context, ["python"])
    shop.cluster.create_topic("files", config=VALIDATING)
    text = "no length"
    written = shop.write(shop.python, "files", AVRO, [{"value": text}], schema='{"type": "bytes"}', references=[])
    shop.send("files", written)
    as_json = json.dumps(base64.b64encode(text.encode()).decode()) + "\n"
    expect_equal(shop.cluster.cli("consume", "files", "-e", "--decode"), as_json, "the decoded record")
    shop.cluster.cli("produce", "files", "--schema", "latest", input=as_json)
    expect_equal(shop.fetch("files", 2), written * 2, "the records of Python and of the command line")


@check("schemas/logins", default=False)
def logins(context: Context) -> None:
    """Producers and consumers have only the ACLs of their topics."""
    cluster = SecuredCluster(context, settings=http_listener(context))
    shop = Shop(context, ALL, cluster)
    url = shop.access["url"].replace("http:", "https:")
    for user in ("writer", "reader", "stranger"):
        cluster.create_user(user)

    def log_in(user: str, password: str = "") -> None:
        shop.access = {"url": url, "ca": str(cluster.ca), "login": f"{user}:{password or cluster.password(user)}"}
        shop.kafka |= Librdkafka(cluster).password(user)

    def expect_refusal(program: Program, do: str, request: Json, status: str) -> None:
        expect_in(status, program.attempt(do, request).get("error", ""))

    shop.create_addresses(*FORMATS)
    for format in FORMATS:
        # A user who registers a schema must be able to read those that it refers to.
        cluster.allow("writer", "describe", "--subject", format.reference)
        values = format.values()[:1]
        for program in shop.programs:
            topic = f"{program.name}-{format.name}"
            cluster.create_topic(topic, config=VALIDATING)
            cluster.allow("writer", "produce", "--topic", topic)
            cluster.allow("reader", "consume", "--topic", topic, "--group", "readers")
            log_in("reader")
            expect_refusal(program, "write", shop.request(topic, format, **values[0]), "403")
            log_in("writer")
            [record] = shop.write(program, topic, format, values)
            [with_header] = shop.write(program, topic, format, values, header=True)
            shop.send(topic, [record, with_header])
            log_in("reader")
            shop.expect_all_to_read(topic, format, values * 2)
            log_in("stranger")
            expect_refusal(program, "read", shop.request(topic, format, record=record, **values[0]), "403")
    for program in shop.programs:
        log_in("reader", "wrong password")
        expect_refusal(program, "read", shop.request(topic, format, record=record, **values[0]), "401")

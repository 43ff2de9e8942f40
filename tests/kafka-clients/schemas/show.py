"""The registry from the first record to a restore: search, a refused change, a killed coordinator, lost disks."""

import http.client
import itertools
import json
import urllib.parse
from typing import Any

from archive.support.bucket import archiving, lose_all_disks
from harness import Context, check, expect, expect_equal, expect_in
from harness.cluster import Broker, Cluster
from harness.outcome import TIMEOUT
from schemas.support.programs import Json, Program
from schemas.support.shop import AVRO, ORDER, Shop, http_listener


@check("schemas/show", default=False)
def show(context: Context) -> str:
    archive = context.path("archive")
    archive.mkdir()
    old = archiving(context, 3, {"archive.url": archive})
    serve_http(context, old)
    shop = Shop(context, ["python"], old)
    values = write_and_search(shop)

    changed = json.loads(shop.request("orders", AVRO)["schema"])
    changed["fields"].append({"name": "currency", "type": "string"})
    request = shop.request("orders", AVRO, schema=json.dumps(changed), value=ORDER | {"currency": "CHF"})
    refusal = shop.python.attempt("write", request).get("error", "")
    for part in ("409", "`currency`", "has no default; add one"):
        expect_in(part, refusal)

    acknowledged, failed = register_during_a_kill(context, old)
    for broker in old.brokers:
        expect_schemas(broker, acknowledged)

    old.cli("backup", "create")
    old_id = lose_all_disks(old)
    new = context.cluster(1, {"archive.url": archive} | http_listener(context))
    new.cli("cluster", "restore", old_id, "--yes")
    restored = Shop(context, ["python"], new)
    restored.expect_all_to_read("orders", AVRO, values)
    expect_schemas(new.broker(1), acknowledged)
    next_id = call(new.broker(1), "/subjects/after/versions", {"schema": numbered_schema("After", 0)})["id"]
    expect(next_id > max(acknowledged), f"the restored cluster has given out the id {next_id}")
    return f"{len(acknowledged)} ids are kept; {failed} registrations failed at the killed broker\n{refusal}"


def serve_http(context: Context, cluster: Cluster) -> None:
    for broker in cluster.brokers:
        broker.settings |= http_listener(context)
        broker.restart()
    cluster.wait_until_healthy()


def call(broker: Broker, path: str, body: Json | None = None) -> Any:
    connection = http.client.HTTPConnection(broker.settings["listen.http"], timeout=TIMEOUT)
    try:
        if body:
            connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
        else:
            connection.request("GET", path)
        response = connection.getresponse()
        text = response.read().decode()
        expect(response.status == 200, f"{path} at broker {broker.id}: {response.status} {text}")
        return json.loads(text)
    finally:
        connection.close()


def write_and_search(shop: Shop) -> list[Json]:
    """Python and the HTTP API each read what the other has written. Returns the values in the topic."""
    shop.create_addresses(AVRO)
    shop.cluster.create_topic("orders")
    values = [{"value": ORDER | {"id": f"o-{number}", "total": number}} for number in range(21)]
    shop.send("orders", shop.write(shop.python, "orders", AVRO, values[:20]))
    path = "/api/v1/topics/orders/records"
    search = urllib.parse.urlencode({"filter": "value.total = 17 and value.address.city = Zürich", "decode": "json"})
    found = call(shop.cluster.broker(2), f"{path}?{search}")["records"]
    expect_equal([record["value_decoded"]["json"] for record in found], [values[17]["value"]], "records found")
    call(shop.cluster.broker(3), path, {"records": [{"value": {"json": values[20]["value"], "schema": "latest"}}]})
    shop.expect_all_to_read("orders", AVRO, values)
    return values


def numbered_schema(name: str, number: int) -> str:
    return json.dumps({"type": "record", "name": f"{name}{number}", "fields": []})


def register_during_a_kill(context: Context, cluster: Cluster) -> tuple[dict[int, str], int]:
    """A program at each broker registers schemas: in turn one of its own, and one that all register.

    Returns the schemas by their acknowledged ids, and the number of failures.
    """
    coordinator = cluster.leader("__schemas")
    programs = {broker: Program(context, "python") for broker in cluster.brokers}
    asked: dict[Broker, list[str]] = {broker: [] for broker in programs}

    def ask(numbers: range) -> None:
        for number, broker in itertools.product(numbers, programs):
            name = "Common" if number % 2 else f"Of{broker.id}_"
            asked[broker].append(numbered_schema(name, number))
            url = f"http://{broker.settings['listen.http']}"
            programs[broker].ask("register", {"url": url, "subject": f"{name}{number}", "schema": asked[broker][-1]})

    # All programs have started before any of them gets more to do.
    ask(range(1))
    for program in programs.values():
        program.answers()
    ask(range(1, 50))
    watched = programs[coordinator].process
    watched.wait_until("registrations", lambda: len(watched.lines()) > 5)
    coordinator.kill()
    ask(range(50, 60))
    for broker, program in programs.items():
        if broker is not coordinator:
            expect_equal([a for a in program.answers() if "error" in a], [], f"failures at broker {broker.id}")
    coordinator.restart()

    schemas: dict[int, str] = {}
    ids: dict[str, int] = {}
    for broker, program in programs.items():
        for schema, answer in zip(asked[broker], program.answers()):
            if "id" in answer:
                expect_equal(schemas.setdefault(answer["id"], schema), schema, f"schema of the id {answer['id']}")
                expect_equal(ids.setdefault(schema, answer["id"]), answer["id"], f"id of {schema}")
    cluster.wait_until_healthy()
    return schemas, sum("error" in answer for answer in programs[coordinator].answers())


def expect_schemas(broker: Broker, schemas: dict[int, str]) -> None:
    for id, schema in schemas.items():
        stored = json.loads(call(broker, f"/schemas/ids/{id}")["schema"])
        expect_equal(stored, json.loads(schema), f"schema {id} at broker {broker.id}")

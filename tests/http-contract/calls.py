"""Calls every operation of the contract through the client that openapi-python-client has made of it.

    calls.py CONTRACT READY     READY has what `flowstone dev -n 3 --archive DIR -o json` printed; `client` must be importable

The cluster must have the topic `paid` with a finished transaction `payments`, and nothing else.
"""

import enum
import importlib
import io
import json
import re
import sys
import typing
from pathlib import Path
from typing import Any

from client.types import File

from client import Client

CONTRACT, READY = (json.loads(Path(path).read_text()) for path in sys.argv[1:3])
OPERATIONS = {it["operationId"]: it for path in CONTRACT["paths"].values() for key, it in path.items() if key != "parameters"}
ORIGIN = "http://" + READY["brokers"][0]["http"]
CLIENT = Client(f"{ORIGIN}/api/v1", headers={"Origin": ORIGIN}, raise_on_unexpected_status=True, httpx_args={"trust_env": False})
called: set[str] = set()


def typed(hint: Any, value: Any) -> Any:
    """Returns a plain value as the generated type that a parameter has."""
    if isinstance(value, bytes):
        return File(io.BytesIO(value))
    for choice in typing.get_args(hint) or (hint,):
        if isinstance(choice, enum.EnumMeta):
            return choice(value)
        if isinstance(value, dict) and hasattr(choice, "from_dict"):
            try:
                if (model := choice.from_dict(value)).to_dict() == value:
                    return model
            except KeyError:
                pass
    assert not isinstance(value, dict), f"{hint} cannot hold {value}"
    return value


def call(operation: str, /, *path: Any, status: int = 200, **given: Any) -> Any:
    """Calls an operation, checks its status and that the generated types hold the whole answer, and returns that."""
    name = re.sub("(?=[A-Z])", "_", operation).lower()
    function = importlib.import_module(f"client.api.{OPERATIONS[operation]['tags'][0]}.{name}").sync_detailed
    hints = typing.get_type_hints(function)
    answer = function(*path, client=CLIENT, **{key: typed(hints[key], value) for key, value in given.items()})
    assert answer.status_code == status, f"{operation}: {answer.status_code} {answer.content!r}"
    called.add(operation)
    if answer.headers.get("content-type") != "application/json":
        return answer.content
    held = [it.to_dict() for it in answer.parsed] if isinstance(answer.parsed, list) else answer.parsed.to_dict()
    assert held == json.loads(answer.content), f"{operation}: {held} instead of {answer.content!r}"
    return held


def records() -> None:
    call("createTopic", status=201, body={"name": "orders", "partitions": 1, "configs": {"retention.ms": "-1"}})
    first = {"key": "o-1", "value": {"json": {"total": 5}}, "headers": [{"key": "a", "value": "1"}]}
    second = {"key": {"base64": "/w=="}, "value": None, "headers": {"b": "2"}, "timestamp": "2026-01-31T12:00:00+0000"}
    for _ in range(2):
        stored = call("produceRecords", "orders", body={"records": [first, second]}, idempotency_key="once")
    call("produceRecords", "orders", body=b'{"value":"Z\xc3\xbcrich"}\n')
    call("produceRecords", "nothing", status=404, body={"records": [first]})
    call("produceValue", "orders", body=b"\xff", key="o-2", header=["User-Agent", "Accept"], parameter=["id"])
    page = call("readRecords", "orders", decode="json", limit=2, partition=[0])
    assert [it["value"] for it in page["records"]] == [first["value"], None], page
    rest = call("readRecords", "orders", cursor=page["cursor"], cut=100)
    assert [it["value"] for it in rest["records"]] == ["Zürich", {"base64": "/w=="}], rest
    assert len(call("readRecords", "orders", filter_="key = o-1", download=True)) == 1
    assert call("downloadKey", "orders", partition=0, offset=stored["results"][1]["offset"]) == b"\xff"
    call("downloadValue", "orders", partition=0, offset=stored["results"][1]["offset"], status=204)
    call("findOffsets", "orders", at=["start", "@-1h"], partition=[0])
    call("describePlacement", "orders")
    call("describePlacement", "orders", key="o-1")
    ticket = call("previewResend", "orders", body={"to": "paid", "filter": "key = o-1"})["ticket"]
    call("resendRecords", "orders", body={"ticket": ticket})
    call("commitCursor", "billing", body={"cursor": page["cursor"]})
    http = CLIENT.get_httpx_client()
    http.post(f"{ORIGIN}/subjects/orders-value/versions", json={"schema": '"long"'}).raise_for_status()
    assert call("listSubjects", subject=["orders-value"], deleted=True)["items"][0]["version"] == 1
    call("getSchemaExample", "orders-value", version="latest")
    call("produceRecords", "orders", body={"records": [{"value": {"json": 7, "schema": "latest"}}]})
    assert call("readRecords", "orders", order="newest", limit=1, cut=100)["records"][0]["value_decoded"]["text"] == "7"


def sql() -> None:
    call("createTopic", status=201, body={"name": "notes", "partitions": 1})
    call("produceValue", "notes", body=b'{"id":1}')
    assert call("runQuery", body={"sql": "SELECT id FROM notes", "limit": 5, "as_text": False})["rows"] == [[1]]
    assert call("runQuery", body={"sql": "SELECT nope FROM notes", "limit": 5, "as_text": True}, status=400)["error"]["place"]


def keys() -> None:
    call("createTopic", status=201, body={"name": "accounts", "configs": {"flowstone.key.index": "true", "retention.ms": "-1"}})
    key = ("accounts", "a/b ü")
    call("getKey", *key, status=404)
    call("putKey", *key, body=b"opened", if_none_match="*")
    call("appendToKey", *key, body={"records": [{"value": "paid 5"}]}, if_match="*", idempotency_key="payment")
    call("appendToKey", *key, body={"records": [{"value": "paid 6"}]}, idempotency_key="payment", status=422)
    call("appendToKey", *key, body=b'{"value":"paid 7"}')
    assert call("getKey", "accounts", "-", key_query=key[1])["value"] == "paid 7"
    call("deleteKey", *key)
    assert [it["value"] for it in call("readKeyHistory", *key)["records"]] == ["opened", "paid 5", "paid 7", None]
    call("describeErasure", *key, status=404)
    assert call("eraseKey", *key)["had_records"]
    call("describeErasure", *key)
    call("eraseKey", *key)
    call("describeErasure", *key)
    selection = {"topics": ["accounts"], "keys": [key[1], {"base64": "/w=="}]}
    assert call("eraseKeys", body=selection)["result"] == "not_found"
    assert call("describeErasures", body=selection, omit_keys=True)["keys"][0]["key"] is None
    assert call("listErasures")["items"][0]["topic"] == "accounts"
    call("describeKeyIndex", "accounts")
    assert call("listTopicClients", "accounts")["clients"]


def queues() -> None:
    call("createTopic", status=201, body={"name": "jobs", "partitions": 1})
    call("createQueue", status=201, body={"name": "mail", "topics": ["jobs"], "configs": {"flowstone.order": "key"}})
    call("produceRecords", "jobs", body={"records": [{"value": "later"}]}, delay="1h")
    call("produceRecords", "jobs", body={"records": [{"value": {"json": {"to": "ann"}}}]})
    [job] = call("takeJobs", "mail", count=5, wait="20s", decode="json")["jobs"]
    assert len(call("describeQueue", "mail", open_=10)["partitions"][0]["progress"]["open_jobs"]) == 2
    for status in 200, 409:
        call("settleJobs", "mail", body={"jobs": [{"receipt": job["receipt"], "outcome": "release", "delay": "1m"}]}, status=status)
    call("createTopic", status=201, body={"name": "jobs.dead", "partitions": 1})
    call("alterQueue", "mail", body={"set": {"errors.deadletterqueue.topic.name": "jobs.dead"}})
    assert call("pauseQueue", "mail")["is_paused"]
    for action in "run_now", "reject":
        call("changeJob", "mail", body={"action": action, "partition": 0, "offset": 0})
    call("retryDeadLetters", "mail", body={"filter": "later"}, dry_run=True)
    call("resumeQueue", "mail")
    call("listQueues", sort="-lag")
    call("listQueues", topic="jobs", figures=False)
    call("alterQueue", "mail", body={"set": {"share.delivery.count.limit": "3"}, "add_topics": ["orders"]})
    call("seekQueue", "mail", body={"to": "start"}, dry_run=True, force=True)
    call("seekQueue", "mail", body={"offsets": [{"topic": "jobs", "partition": 0, "offset": 1}]}, force=True)
    call("deleteQueue", "mail", force=True)


def topics_and_groups() -> None:
    call("listTopics", sort="-bytes")
    call("alterTopic", "orders", body={"partitions": 2, "set": {"retention.ms": "7d"}}, dry_run=True)
    call("trimTopic", "orders", body={"to": "end"}, dry_run=True)
    call("trimTopic", "orders", body={"offsets": [{"partition": 0, "offset": 1}]})
    call("freezeTopic", "orders")
    call("unfreezeTopic", "orders")
    call("listGroups", topic="orders")
    call("resetGroup", "billing", body={"to": "start"})
    call("resetGroup", "billing", body={"offsets": [{"topic": "orders", "partition": 0, "offset": 2}]})
    call("resetGroup", "billing", body={"shift_by": 1})
    call("describeGroup", "billing")
    call("deleteGroup", "billing")
    call("deleteTopic", "accounts")
    call("listTransactions")
    call("describeTransaction", "payments")
    call("abortTransaction", "payments", status=409)
    call("listPipes")
    call("listMirrors")
    call("describeMirror", "nothing", status=404)


def deleted() -> None:
    call("alterClusterConfig", body={"set": {"undelete.window": "1h"}})
    call("createQueue", status=201, body={"name": "mail", "topics": ["jobs"]})
    assert call("deleteQueue", "mail")["can_be_undone"]
    [queue] = call("listDeletedQueues", queue="mail")["items"]
    call("undeleteQueue", "mail", body={"id": queue["queue_id"], "as": "mail-old"})
    call("deleteQueue", "mail-old")
    call("purgeQueue", "mail-old", id=queue["queue_id"])
    assert call("deleteTopic", "jobs")["can_be_undone"]
    [topic] = call("listDeletedTopics", sort="-bytes")["items"]
    call("undeleteTopic", "jobs", body={"id": topic["topic_id"], "as": "jobs-old"})
    call("deleteTopic", "jobs-old")
    call("purgeTopic", "jobs-old")
    assert not call("deleteTopic", "jobs.dead", now=True)["can_be_undone"]


def cluster() -> None:
    reads = ["contract", "getSession", "describeCluster", "clusterHealth", "replicaMap", "clusterConfig"]
    for operation in [*reads, "listBrokers", "listMoves"]:
        call(operation)
    call("history", topic=["orders", "paid"])
    call("alterClusterConfig", body={"set": {"num.partitions": "2"}})
    call("rebalance", dry_run=True)
    leader = call("describeTopic", "orders")["partitions"][0]["leader"]
    call("transferLeader", body={"topic": "orders", "partition": 0, "to": leader})
    call("movePartition", body={"topic": "orders", "partition": 0, "brokers": [3, 2, 1]}, dry_run=True)
    call("undoDrain", 3)
    call("unpinPartitions", "orders", partition=0)
    call("acknowledgeLoss", "orders", partition=0)
    call("pauseAutopilot")
    call("maintainBroker", 3, body={"duration": "2h"})
    assert call("describeAutopilot")["paused"]
    call("endMaintenance", 3)
    call("resumeAutopilot")
    for operation in ("describeUpgrade", "holdUpgrade", "resumeUpgrade", "finishUpgrade"):
        call(operation)
    call("cancelMoves", to=1, dry_run=True)
    # These need a move, a spare broker, or a dead one.
    call("cancelMove", "orders", 0, status=400)
    call("drainBroker", 9, status=404)
    call("decommissionBroker", 9, status=404)
    call("replaceBroker", 9, body={"with": 1}, status=404)


def archive() -> None:
    call("enableArchive")
    call("startArchiveAfresh", dry_run=True)
    number = call("createBackup", status=201)["number"]
    own = call("archiveStatus")["cluster_id"]
    call("listBackups", topic="orders", retention="1d")
    call("verifyBackup", body={"backup": number, "read": True})
    call("restoreTopic", "orders", body={"as": "copy"})
    call("adoptCluster", body={"cluster": own}, dry_run=True)
    call("restoreCluster", body={"cluster": own}, dry_run=True, status=400)
    call("releaseHold", "nothing", status=404)


def spaces() -> None:
    call("createSpace", status=201, body={"name": "team", "prefix": "team.", "limits": {"partitions": 8}})
    call("alterSpace", "team", body={"limits": {"groups": 2}, "add_rules": ["replicas>=3"]})
    assert call("describeSpace", "team")["limits"]["groups"] == 2
    call("listSpaces")
    call("deleteSpace", "team")


def access() -> None:
    call("createUser", status=201, body={"user": "ops", "roles": ["admin"]})
    call("createUser", status=201, body={"user": "ann"})
    call("setPassword", "ann")
    call("alterUser", "ann", body={"disabled": False})
    acls = {"acls": [{"principal": "ann", "operation": "read", "resource": "topic", "name": "orders"}]}
    call("addAcls", body=acls)
    call("grantRole", "analyst", body={"principals": ["ann"]})
    call("alterQuota", "ann", body={"bytes_in": 1 << 40, "requests": None})
    call("testAccess", principal="ann", operation="read", resource="topic", name="orders")
    for operation in ["listUsers", "listRoles", "listAcls", "listQuotas", "listDenials"]:
        call(operation)
    call("deleteQuota", "ann")
    call("revokeRole", "analyst", body={"principals": ["ann"]})
    call("removeAcls", body=acls)
    call("deleteUser", "ann")
    # This port has neither TLS nor an identity provider.
    call("logIn", body={"user": "ops", "password": "wrong"}, status=401)
    call("logInWithOidc", status=404)
    call("logOut", status=204)


for part in records, sql, keys, queues, topics_and_groups, deleted, cluster, archive, spaces, access:
    part()
assert called == set(OPERATIONS), f"add calls of these operations: {sorted(set(OPERATIONS) - called)}"
print(f"the generated client has called all {len(called)} operations")

"""Stand-ins for S3 and for the catalogs of AWS and Polaris, on loopback, with made-up keys.

They follow the vendors' documentation. botocore checks each signature, and pyiceberg checks and applies each commit.
"""

import hashlib
import importlib
import json
import math
import re
import sys
import threading
import time
from dataclasses import dataclass
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qs, unquote

from harness import Context, packages

from . import readers

BOTOCORE = "botocore==1.45.15"
REGION = "eu-west-1"
AUTHORIZATION = re.compile(
    r"AWS4-HMAC-SHA256 Credential=([^/]+)/\d{8}/([^/]+)/([^/]+)/aws4_request, ?SignedHeaders=([^,]+), ?Signature=(\w+)"
)
Answer = tuple[int, Any]


def botocore(name: str) -> Any:
    if (folder := str(packages.pip(BOTOCORE))) not in sys.path:
        sys.path.append(folder)
    return importlib.import_module(f"botocore.{name}")


@dataclass
class Key:
    id: str
    secret: str
    token: str | None = None
    expires: float = math.inf
    # The key opens only objects whose bucket and name begin so.
    prefix: str = ""


@dataclass
class Request:
    method: str
    target: str
    headers: Message
    body: bytes

    @property
    def path(self) -> str:
        return self.target.partition("?")[0]

    def parameter(self, name: str) -> str | None:
        return parse_qs(self.target.partition("?")[2]).get(name, [None])[0]

    def signer(self, keys: dict[str, Key], service: str) -> Key | None:
        """Returns the key with which the request is rightly signed for `service`, if there is one."""
        if not (parts := AUTHORIZATION.fullmatch(self.headers.get("Authorization", ""))):
            return None
        key_id, region, signed_service, names, signature = parts.groups()
        key = keys.get(key_id)
        if not key or (region, signed_service) != (REGION, service):
            return None
        if self.headers["X-Amz-Security-Token"] != key.token:
            return None
        if self.headers["X-Amz-Content-Sha256"] != hashlib.sha256(self.body).hexdigest():
            return None

        url = f"http://{self.headers['Host']}{self.path}"
        headers = {name: self.headers[name] for name in names.split(";")}
        query = {name: values[0] for name, values in parse_qs(self.target.partition("?")[2], True).items()}
        request = botocore("awsrequest").AWSRequest(self.method, url, headers, self.body, query)
        request.context["timestamp"] = self.headers["X-Amz-Date"]
        kind = botocore("auth").S3SigV4Auth if service == "s3" else botocore("auth").SigV4Auth
        auth = kind(botocore("credentials").Credentials(key.id, key.secret, key.token), service, region)
        expected = auth.signature(auth.string_to_sign(request, auth.canonical_request(request)), request)
        return key if signature == expected else None


class Server:
    """Answers one request at a time, and ends with the check."""

    def __init__(self, context: Context) -> None:
        lock, answer = threading.Lock(), self.answer

        class Handler(BaseHTTPRequestHandler):
            def serve(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                with lock:
                    status, content = answer(Request(self.command, self.path, self.headers, body))
                content = content if isinstance(content, bytes) else json.dumps(content).encode()
                self.send_response(status)
                self.send_header("ETag", '"1"')
                self.send_header("Last-Modified", self.date_time_string())
                self.send_header("Content-Length", str(len(content)))
                self.end_headers()
                self.wfile.write(content)

            do_GET = do_PUT = do_POST = do_DELETE = serve

            def log_message(self, *_: object) -> None:
                pass

        server = context.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        context.callback(server.shutdown)
        self.url = f"http://127.0.0.1:{server.server_address[1]}"

    def answer(self, request: Request) -> Answer:
        raise NotImplementedError


class Store(Server):
    """S3 with the bucket `lake`, and with table buckets, in which nobody may list or delete."""

    def __init__(self, context: Context) -> None:
        self.keys: dict[str, Key] = {}
        self.objects: dict[str, bytes] = {}
        self.used_keys: set[str] = set()
        self.refusals: list[str] = []
        botocore("auth")
        super().__init__(context)

    def answer(self, request: Request) -> Answer:
        name, listed = unquote(request.path).lstrip("/"), request.parameter("prefix")
        bucket = name.partition("/")[0]
        is_table_bucket = bucket.endswith("--table-s3")
        if not (key := request.signer(self.keys, "s3")):
            return self._refuse(403, "SignatureDoesNotMatch")
        if time.time() >= key.expires:
            return self._refuse(400, "ExpiredToken")
        if not (name if listed is None else f"{bucket}/{listed}").startswith(key.prefix):
            return self._refuse(403, "AccessDenied")
        if bucket != "lake" and not is_table_bucket:
            return self._refuse(404, "NoSuchBucket")
        if is_table_bucket and (listed is not None or request.method == "DELETE"):
            return self._refuse(405, "MethodNotAllowed")

        self.used_keys.add(key.id)
        if listed is not None:
            return 200, self._list(bucket, listed)
        if request.method == "PUT":
            self.objects[name] = request.body
        elif request.method == "DELETE":
            self.objects.pop(name, None)
        else:
            return (200, self.objects[name]) if name in self.objects else self._refuse(404, "NoSuchKey")
        return 200, b""

    def _list(self, bucket: str, prefix: str) -> bytes:
        entries = [
            f"<Contents><Key>{name.removeprefix(f'{bucket}/')}</Key><Size>{len(content)}</Size>"
            "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            for name, content in self.objects.items()
            if name.startswith(f"{bucket}/{prefix}")
        ]
        return f"<ListBucketResult>{''.join(entries)}</ListBucketResult>".encode()

    def _refuse(self, status: int, code: str) -> Answer:
        self.refusals.append(code)
        return status, f"<Error><Code>{code}</Code></Error>".encode()


def error(status: int, message: str) -> Answer:
    return status, {"error": {"code": status, "message": message, "type": "Exception"}}


class Catalog(Server):
    """What the catalogs have in common. Each kind says who may log in, and where a new table is."""

    warehouse: str
    prefix: str
    stages = False

    def __init__(self, context: Context, store: Store) -> None:
        self.store = store
        self.namespaces: dict[str, dict[str, str]] = {}
        self.tables: dict[str, Any] = {}
        readers.library("pyiceberg.catalog.rest")
        super().__init__(context)

    def refuse_login(self, request: Request) -> Answer | None:
        return None

    def location(self, creation: Any) -> str | None:
        return creation.get("location")

    def storage(self, request: Request, location: str) -> Answer:
        """Returns the further fields of an answer with a table."""
        return 200, {}

    def answer(self, request: Request) -> Answer:
        if refusal := self.refuse_login(request):
            return refusal
        if request.path == "/iceberg/v1/config" and request.parameter("warehouse") == self.warehouse:
            return 200, {"defaults": {"prefix": self.prefix}, "overrides": {}}

        body = json.loads(request.body or "null")
        parts = request.path.removeprefix(f"/iceberg/v1/{self.prefix}/").split("/")
        # The parts are kinds and names in turn, as in `namespaces/shop/tables/orders`.
        route = request.method, *("NAME" if index % 2 else part for index, part in enumerate(parts))
        if route == ("POST", "namespaces"):
            self.namespaces[body["namespace"][0]] = body["properties"]
            return 200, body

        if len(parts) > 1 and (name := parts[1]) in self.namespaces:
            if route == ("GET", "namespaces", "NAME"):
                return 200, {"namespace": [name], "properties": self.namespaces[name]}
            if route == ("DELETE", "namespaces", "NAME"):
                return 200, self.namespaces.pop(name)
            if route == ("GET", "namespaces", "NAME", "tables"):
                return 200, {"identifiers": [{"namespace": [name], "name": table} for table in self.tables]}
            if route == ("POST", "namespaces", "NAME", "tables"):
                return self._create(request, body)

        if (name := parts[-1]) in self.tables:
            if route == ("GET", "namespaces", "NAME", "tables", "NAME"):
                return self._loaded(request, self.tables[name])
            if route == ("POST", "namespaces", "NAME", "tables", "NAME"):
                return self._commit(request, name)
        return error(404, "not found")

    def _create(self, request: Request, creation: Any) -> Answer:
        if creation["stage-create"] and not self.stages:
            return error(400, "stage-create is not supported")
        if not (location := self.location(creation)):
            return error(400, "Location information cannot be null while creating an iceberg table")
        schema = readers.library("pyiceberg.schema").Schema.model_validate(creation["schema"])
        partitioning = readers.library("pyiceberg.partitioning")
        spec = partitioning.PartitionSpec.model_validate(creation.get("partition-spec", {}))
        order = readers.library("pyiceberg.table.sorting").UNSORTED_SORT_ORDER
        metadata = readers.library("pyiceberg.table.metadata")
        table = metadata.new_table_metadata(schema, spec, order, location, creation["properties"])
        if not creation["stage-create"]:
            self.tables[creation["name"]] = table
        return self._loaded(request, table)

    def _commit(self, request: Request, name: str) -> Answer:
        commit = readers.library("pyiceberg.table").CommitTableRequest.model_validate_json(request.body)
        try:
            for requirement in commit.requirements:
                requirement.validate(self.tables[name])
        except readers.library("pyiceberg.exceptions").CommitFailedException as failure:
            return error(409, str(failure))
        update = readers.library("pyiceberg.table.update").update_table_metadata
        self.tables[name] = update(self.tables[name], commit.updates)
        return self._loaded(request, self.tables[name])

    def _loaded(self, request: Request, table: Any) -> Answer:
        status, fields = self.storage(request, table.location)
        return status, {"metadata": json.loads(table.model_dump_json()), **fields}


class Glue(Catalog):
    """It needs signatures, and a location for each new table."""

    service = "glue"
    warehouse = "123456789012"
    prefix = "catalogs/123456789012"

    def refuse_login(self, request: Request) -> Answer | None:
        if request.signer(self.store.keys, self.service):
            return None
        token = request.headers["X-Amz-Security-Token"]
        return 403, {"message": f"The signature does not match. It should have been of\nx-amz-security-token:{token}"}


class S3Tables(Glue):
    """Its paths have an escaped ARN, which a signature escapes again. Each table gets a bucket."""

    service = "s3tables"
    warehouse = f"arn:aws:s3tables:{REGION}:123456789012:bucket/lake"
    prefix = warehouse.replace(":", "%3A").replace("/", "%2F")

    def location(self, creation: Any) -> str:
        return f"s3://{len(self.tables)}a1b2c3--table-s3"


class Vending(Catalog):
    """Like Polaris, it hands out short-lived keys for one table, and refuses a request for keys that it cannot make."""

    warehouse = prefix = "main"
    stages = True
    can_vend = True
    key_seconds = 4

    def location(self, creation: Any) -> str:
        return f"s3://lake/{creation['name']}"

    def storage(self, request: Request, location: str) -> Answer:
        config = {"s3.endpoint": self.store.url, "client.region": REGION}
        if request.headers["X-Iceberg-Access-Delegation"] != "vended-credentials":
            return 200, {"config": config}
        if not self.can_vend:
            return error(400, "Credential vending was requested, but no credentials are available")

        name, expires = f"vended{len(self.store.keys)}", time.time() + self.key_seconds
        key = self.store.keys[name] = Key(name, f"{name}-secret", f"{name}/token=", expires, f"{location[5:]}/")
        keys = {"s3.access-key-id": key.id, "s3.secret-access-key": key.secret, "s3.session-token": key.token}
        keys["s3.session-token-expires-at-ms"] = str(int(expires * 1000))
        return 200, {"config": config, "storage-credentials": [{"prefix": location, "config": keys}]}

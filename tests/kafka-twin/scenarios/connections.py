"""`ApiVersions`, and logins with SASL."""

import base64
import hashlib
import hmac
from typing import Any

from twin import Client, Known, Struct, Twin, each, scenario

MECHANISMS = {"SCRAM-SHA-256": (1, "sha256"), "SCRAM-SHA-512": (2, "sha512")}
PASSWORD, SALT, ITERATIONS = b"a password for the twin test", b"sixteen bytes ..", 4096
SOFTWARE = {"client_software_name": "twin", "client_software_version": "1.0"}

ANY_SOFTWARE = Known("client names", "ApiVersions.error_code", "INVALID_REQUEST", "NONE")
FIXED_FEATURES = Known("features", "ApiVersions.supported_features*")
NO_VERSION_5 = Known("missing", "ApiVersions.api_keys[18].max_version", 5, 4)
NO_LIFETIME = Known("logins", "SaslAuthenticate.session_lifetime_ms", flowstone=0)
FAILS_LATER = Known("logins", "SaslAuthenticate.error_code", "SASL_AUTHENTICATION_FAILED", "NONE")
CLOSED_AT_ONCE = Known("logins", "*.error_code", flowstone="CONNECTION_CLOSED")
REFUSED_WITH_A_CODE = Known("logins", "SaslAuthenticate.error_code", "CONNECTION_CLOSED", "ILLEGAL_SASL_STATE")


def _essentials(response: Struct) -> None:
    """Keeps what does not depend on the APIs that a server has."""
    response["api_keys"] = [it for it in response.api_keys if it.api_key == 18]
    used = ("group.version", "share.version", "transaction.version")
    response["finalized_features"] = [it for it in response.finalized_features if it.name in used]
    response["supported_features"] = [it for it in response.supported_features if it.name in used]


@scenario(known=[NO_VERSION_5, FIXED_FEATURES])
def api_versions(twin: Twin) -> None:
    for version in [*twin.versions("ApiVersions"), 99]:
        twin.case(str(version))
        twin.send("ApiVersions", version, view=_essentials, **SOFTWARE)
    for name in ("", "a b", "-a", "a_b", "ü", "a" * 300):
        twin.case(name)
        for field in SOFTWARE:
            twin.send("ApiVersions", (3, 99), view=_essentials, known=[ANY_SOFTWARE], **{**SOFTWARE, field: name})


def create_user(twin: Twin, mechanisms: Any = MECHANISMS, stem: str = "user") -> str:
    name = twin.name(f"{stem}-{len(mechanisms)}")
    for number, digest in (MECHANISMS[it] for it in mechanisms):
        salted = hashlib.pbkdf2_hmac(digest, PASSWORD, SALT, ITERATIONS)
        key = {"name": name, "mechanism": number, "iterations": ITERATIONS, "salt": SALT, "salted_password": salted}
        twin.send("AlterUserScramCredentials", upsertions=[key])
    return name


def final_message(digest: str, password: bytes, first: bytes, challenge: bytes) -> bytes:
    """Returns the client's second message of RFC 5802."""
    fields = dict(part.split(b"=", 1) for part in challenge.split(b","))
    salted = hashlib.pbkdf2_hmac(digest, password, base64.b64decode(fields[b"s"]), int(fields[b"i"]))
    key = hmac.digest(salted, b"Client Key", digest)
    flag, identity, bare = first.split(b",", 2)
    start = b"c=" + base64.b64encode(flag + b"," + identity + b",") + b",r=" + fields[b"r"]
    signature = hmac.digest(hashlib.new(digest, key).digest(), b",".join((bare, challenge, start)), digest)
    return start + b",p=" + base64.b64encode(bytes(a ^ b for a, b in zip(key, signature)))


def probe(client: Client, **options: Any) -> None:
    """Shows whether the connections are still open."""
    client.send("ApiVersions", 0, view=_essentials, **options)


def log_in(client: Client, mechanism: str, first: str, password: bytes = PASSWORD, version: Any = (0, 99)) -> None:
    client.send("SaslHandshake", 1, mechanism=mechanism)
    challenge = client.send("SaslAuthenticate", version, auth_bytes=first.encode())
    if challenge.error_code == "NONE":
        final = each(final_message, MECHANISMS[mechanism][1], password, first.encode(), challenge.auth_bytes)
        client.send("SaslAuthenticate", version, auth_bytes=final)
    probe(client)


@scenario(known=[NO_VERSION_5, NO_LIFETIME], loose=["auth_bytes"])
def scram(twin: Twin) -> None:
    user = create_user(twin)
    for mechanism in MECHANISMS:
        for version in twin.versions("SaslAuthenticate"):
            client = twin.connect(sasl=True)
            log_in(client, mechanism, f"n,,n={user},r=nonce", version=version)
            if mechanism == "SCRAM-SHA-512":
                log_in(client, mechanism, f"n,,n={user},r=again", version=version)
            log_in(twin.connect(sasl=True), mechanism, f"n,,n={user},r=nonce", b"wrong", version)


@scenario(known=[NO_VERSION_5], loose=["auth_bytes"])
def odd_first_messages(twin: Twin) -> None:
    user = create_user(twin)
    for first in (
        *("", "n,,", "x", f"n,,n={user}", f"n,,n={user},r=", f"p=tls-unique,,n={user},r=nonce"),
        *(f"n,a={user},n={user},r=nonce", f"n,a=other,n={user},r=nonce", f"n,,n={user},r=nonce,extension=1"),
        *(f"n,,n={user},r=nonce,tokenauth=true",),
    ):
        twin.case(first)
        log_in(twin.connect(sasl=True), "SCRAM-SHA-256", first)
    # Flowstone does not reveal which users exist. It accepts the flag `y`, as RFC 5802 demands.
    for first in (f"n,,n={user}-unknown,r=nonce", f"y,,n={user},r=nonce"):
        client = twin.connect(sasl=True)
        client.send("SaslHandshake", 1, mechanism="SCRAM-SHA-256")
        client.send("SaslAuthenticate", auth_bytes=first.encode(), known=[FAILS_LATER])


@scenario(known=[NO_VERSION_5, NO_LIFETIME], loose=["auth_bytes"])
def odd_order(twin: Twin) -> None:
    user, other = create_user(twin), create_user(twin, ["SCRAM-SHA-512"])
    for version in twin.versions("SaslHandshake"):
        for mechanism in ("", "GSSAPI", "PLAIN", "scram-sha-256"):
            twin.case(mechanism)
            client = twin.connect(sasl=True)
            client.send("SaslHandshake", version, mechanism=mechanism)
            probe(client)
    twin.case("no handshake")
    twin.connect(sasl=True).send("SaslAuthenticate", auth_bytes=b"n,,n=user,r=nonce", known=[REFUSED_WITH_A_CODE])
    for api, fields in (("SaslHandshake", {"mechanism": "SCRAM-SHA-256"}), ("Metadata", {})):
        twin.case(f"{api} in a login")
        client = twin.connect(sasl=True)
        client.send("SaslHandshake", 1, mechanism="SCRAM-SHA-256")
        client.send(api, 1, known=[CLOSED_AT_ONCE], **fields)
    twin.case("a message after the login")
    client = twin.connect(sasl=True)
    log_in(client, "SCRAM-SHA-256", f"n,,n={user},r=nonce")
    client.send("SaslAuthenticate", auth_bytes=b"x")
    probe(client, known=[CLOSED_AT_ONCE])
    twin.case("another user")
    client = twin.connect(sasl=True)
    log_in(client, "SCRAM-SHA-512", f"n,,n={user},r=nonce")
    log_in(client, "SCRAM-SHA-512", f"n,,n={other},r=nonce")


@scenario()
def messages_without_requests(twin: Twin) -> None:
    """After version 0 of `SaslHandshake`, the messages have only a length in front."""
    first = f"n,,n={create_user(twin)},r=nonce".encode()
    for password in (PASSWORD, b"wrong"):
        client, endings = twin.connect(sasl=True), []
        client.send("SaslHandshake", 0, mechanism="SCRAM-SHA-512")
        for connection in client.connections.values():
            connection.write_frame(first)
            connection.write_frame(final_message("sha512", password, first, connection.read_frame() or b""))
            endings.append((connection.read_frame() or b"closed").partition(b"=")[0])
        twin.compare("the last message of a login", endings[0], endings[1])

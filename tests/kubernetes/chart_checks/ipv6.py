"""Runs the chart's scripts as in a cluster with IPv6, against an API server that is a stand-in on ::1."""

import json
import ssl
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from socket import AF_INET6

from .workspace import CHART, Workspace, expect, expect_in


class ApiServer(HTTPServer):
    address_family = AF_INET6


class Node(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(json.dumps({"metadata": {"labels": {"zone": "b"}}}, indent=2).encode())


def check(workspace: Workspace) -> None:
    folder = workspace.folder / "ipv6"
    for name in ("api", "rack", "bin"):
        (folder / name).mkdir(parents=True)

    def run(script: str, *variables: str) -> str:
        text = Path(CHART, "files", script).read_text().replace("/run/", f"{folder}/")
        path = f"PATH={folder}/bin:{workspace.env['PATH']}"
        return workspace.run(["env", path, "KUBERNETES_SERVICE_HOST=::1", *variables, "sh", "-c", text])

    key, certificate = folder / "key", folder / "api/ca.crt"
    request = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=api -addext subjectAltName=IP:::1"
    workspace.run([*request.split(), "-keyout", str(key), "-out", str(certificate)])
    (folder / "api/token").write_text("token")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)
    with ApiServer(("::1", 0), Node) as server:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.handle_request, daemon=True).start()
        run("rack.sh", f"KUBERNETES_SERVICE_PORT={server.server_port}", "NODE_NAME=node", "RACK_LABEL=zone")
    expect((folder / "rack/name").read_text() == "b\n", "rack.sh has written another rack")

    program = folder / "bin/flowstone"
    program.write_text('#!/bin/sh\necho "$@" "${FLOWSTONE_LISTEN__KAFKA:-}" "${FLOWSTONE_LISTEN__HTTP-no HTTP}"\n')
    program.chmod(0o755)
    started = run("broker.sh", "FLOWSTONE_LISTEN__KAFKA=inside=0.0.0.0:9092,outside=0.0.0.0:9094")
    expect_in("inside=[::]:9092,outside=[::]:9094 no HTTP", started)
    expect_in("--metrics [::]:7080", run("copier.sh"))

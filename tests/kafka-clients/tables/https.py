"""A REST catalog over HTTPS: Iceberg's server behind a proxy that ends TLS."""

import contextlib
import dataclasses
import select
import socket
import socketserver
import ssl
import threading

from harness import Context, check, expect, expect_equal, expect_in
from security.support.secured import Authority

from .support import readers
from .support.orders import TOTALS, Orders
from .support.table import Table, catalog


def _proxy(context: Context, authority: Authority, port: int) -> str:
    """Returns the URL at which the server on `port` answers with TLS."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*authority.server("catalog"))

    class Forward(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with (
                contextlib.suppress(OSError),
                tls.wrap_socket(self.request, server_side=True) as client,
                socket.create_connection(("127.0.0.1", port)) as server,
            ):
                while data := (source := select.select([client, server], [], [])[0][0]).recv(65536):
                    (server if source is client else client).sendall(data)

    proxy = context.enter_context(socketserver.ThreadingTCPServer(("127.0.0.1", 0), Forward))
    proxy.daemon_threads = True
    threading.Thread(target=proxy.serve_forever, daemon=True).start()
    context.callback(proxy.shutdown)
    return f"https://127.0.0.1:{proxy.server_address[1]}"


@check("tables/https", default=False)
def catalog_is_used_only_with_a_trusted_certificate(context: Context) -> None:
    cluster, plain, authority = context.cluster(1), catalog(context), Authority(context)
    secured = dataclasses.replace(plain, url=_proxy(context, authority, int(plain.url.rpartition(":")[2])))
    orders, table = Orders(context, cluster, 1), Table(context, cluster, secured, "orders")
    orders.write(100, version=2)
    expect_equal(table.copy("--catalog-ca", authority.ca), 100, "new rows")
    expect_equal(readers.query(Table(context, cluster, plain, "orders"), TOTALS).fetchone(), orders.ledger(), "totals")
    for flags in ([], ["--catalog-ca", Authority(context).ca]):
        refused = context.start(cluster.command(*table.command("describe", *flags)))
        expect(refused.wait() != 0, "an unknown authority was trusted")
        expect_in("--catalog-ca", refused.errors())

"""An S3 server in memory that answers as late as one in a cloud. It checks no signatures. Usage: bucket.py PORT"""

import sys
import time
import urllib.parse
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

DELAY_SECONDS = 0.03
KEYS_IN_A_PAGE = 1000
OBJECTS: dict[str, bytes] = {}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, format: str, *args: object) -> None:
        pass

    def answer(self, status: int, body: bytes = b"", content_range: str | None = None) -> None:
        self.send_response_only(status)
        self.send_header("ETag", '"0"')
        self.send_header("Last-Modified", "Thu, 01 Jan 2026 00:00:00 GMT")
        if content_range:
            self.send_header("Content-Range", content_range)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def refuse(self, status: int, code: str) -> None:
        self.answer(status, f"<Error><Code>{code}</Code><Message>{code}</Message></Error>".encode())

    def serve(self) -> None:
        url = urllib.parse.urlsplit(self.path)
        query = dict(urllib.parse.parse_qsl(url.query))
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        key = urllib.parse.unquote(url.path[1:].partition("/")[2])
        time.sleep(DELAY_SECONDS)
        if "list-type" in query:
            self.answer(200, listing(query).encode())
        elif self.command == "PUT":
            OBJECTS[key] = body
            self.answer(200)
        elif self.command == "DELETE":
            OBJECTS.pop(key, None)
            self.answer(204)
        elif (data := OBJECTS.get(key)) is None:
            self.refuse(404, "NoSuchKey")
        elif "Range" in self.headers:
            first, last = map(int, self.headers["Range"].removeprefix("bytes=").split("-"))
            if first >= len(data):
                return self.refuse(416, "InvalidRange")
            last = min(last, len(data) - 1)
            self.answer(206, data[first : last + 1], f"bytes {first}-{last}/{len(data)}")
        else:
            self.answer(200, data)

    do_GET = do_PUT = do_DELETE = do_POST = serve


def listing(query: dict[str, str]) -> str:
    prefix, found = query.get("prefix", ""), {}
    for key, data in list(OBJECTS.items()):
        if not key.startswith(prefix):
            continue
        if "delimiter" in query and "/" in key[len(prefix) :]:
            folder = key[: key.index("/", len(prefix)) + 1]
            found[folder] = f"<CommonPrefixes><Prefix>{folder}</Prefix></CommonPrefixes>"
        else:
            facts = f"<Size>{len(data)}</Size><LastModified>2026-01-01T00:00:00Z</LastModified>"
            found[key] = f"<Contents><Key>{key}</Key>{facts}</Contents>"
    keys = sorted(key for key in found if key > query.get("continuation-token", ""))
    page = keys[:KEYS_IN_A_PAGE]
    more = f"<NextContinuationToken>{page[-1]}</NextContinuationToken>" if len(keys) > len(page) else ""
    return f"<ListBucketResult>{''.join(found[key] for key in page)}{more}</ListBucketResult>"


class Server(ThreadingHTTPServer):
    request_queue_size = 256


if __name__ == "__main__":
    server = Server(("127.0.0.1", int(sys.argv[1])), Handler)
    print("ready", flush=True)
    server.serve_forever()

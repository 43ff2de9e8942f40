"""Calls the HTTP interface of a program on loopback."""

import http.client
import json

from harness import expect
from harness.outcome import TIMEOUT


class Rest:
    def __init__(self, port, prefix=""):
        self._port = port
        self._prefix = prefix

    def send(self, method, path, body=None):
        """Returns the status and the text of the response."""
        connection = http.client.HTTPConnection("127.0.0.1", self._port, timeout=TIMEOUT)
        try:
            headers = {"Content-Type": "application/json"}
            connection.request(method, self._prefix + path, body and json.dumps(body), headers)
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()

    def call(self, method, path, body=None):
        """Returns the text of a response that must be a success."""
        status, text = self.send(method, path, body)
        expect(200 <= status < 300, f"{method} {path} returned {status}: {text:.1000}")
        return text

    def get(self, path):
        return json.loads(self.call("GET", path))

    def serves(self, path):
        try:
            return self.send("GET", path)[0] == 200
        except ConnectionError:
            return False

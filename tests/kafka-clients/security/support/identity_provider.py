"""An OpenID provider on loopback: a key set, and tokens for the grant `client_credentials`, over HTTPS."""

import base64
import http.server
import json
import secrets
import ssl
import subprocess
import threading
import time

from harness import packages

AUDIENCE = "flowstone"
# Every token names this group.
GROUP = "finance"


def _encoded(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class IdentityProvider:
    """`settings` make a broker trust the provider. Every client id is a user, and has the client secret `secret`."""

    def __init__(self, context, authority):
        self._openssl = packages.tool("openssl")
        self._key = context.path("provider.key")
        context.run([self._openssl, "genrsa", "-out", self._key, 2048])
        modulus = context.run([self._openssl, "rsa", "-in", self._key, "-noout", "-modulus"]).split("=")[1]
        key = {"kty": "RSA", "kid": "1", "use": "sig", "alg": "RS256", "e": "AQAB"}
        self.key_set = {"keys": [key | {"n": _encoded(bytes.fromhex(modulus))}]}
        self.secret = secrets.token_hex(16)
        # Seconds for which new tokens are valid.
        self.lifetime = 3600

        server = context.enter_context(_Server(self, *authority.server("provider")))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        context.callback(server.shutdown)
        self._issuer = f"https://127.0.0.1:{server.server_address[1]}"
        self.token_url = f"{self._issuer}/token"
        self.settings = {"oidc.issuer": self._issuer, "oidc.jwks": f"{self._issuer}/keys"}
        self.settings |= {"oidc.audience": AUDIENCE, "oidc.ca": authority.ca}

    def token(self, user, **claims):
        """Returns a signed JWT. `claims` replace the usual ones."""
        now = int(time.time())
        usual = {"iss": self._issuer, "aud": AUDIENCE, "sub": user, "groups": [GROUP]}
        usual |= {"iat": now, "exp": now + self.lifetime}
        parts = ({"alg": "RS256", "typ": "JWT", "kid": "1"}, usual | claims)
        signed = ".".join(_encoded(json.dumps(part).encode()) for part in parts)
        sign = [self._openssl, "dgst", "-sha256", "-sign", self._key]
        signature = subprocess.check_output(sign, input=signed.encode())
        return f"{signed}.{_encoded(signature)}"


class _Server(http.server.ThreadingHTTPServer):
    def __init__(self, provider, certificate, key):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.provider = provider
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(certificate, key)
        self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)


class _Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self._answer(*((200, self.server.provider.key_set) if self.path == "/keys" else (404, {})))

    def do_POST(self):
        provider = self.server.provider
        self.rfile.read(int(self.headers["Content-Length"]))
        user, secret = base64.b64decode(self.headers["Authorization"].removeprefix("Basic ")).decode().split(":")
        if secret == provider.secret:
            self._answer(200, {"access_token": provider.token(user), "token_type": "Bearer"})
        else:
            self._answer(401, {"error": "invalid_client"})

    def _answer(self, status, content):
        body = json.dumps(content).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass

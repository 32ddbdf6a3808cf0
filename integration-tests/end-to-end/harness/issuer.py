"""An OAuth 2 issuer on loopback, with the authorization code flow and PKCE. OpenSSL signs."""

import base64
import hashlib
import html
import json
import secrets
import subprocess
import tempfile
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlencode

CLIENT_ID = "web-ui"
PERMISSIONS = "broker.configure:*/* broker.write:*/* broker.read:*/*"

Form = dict[str, str]
# A status, and an HTML page or a JSON object.
Answer = tuple[int, str | dict[str, object]]


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def openssl(*arguments: str, data: bytes = b"") -> bytes:
    command = ["openssl", *arguments]
    return subprocess.run(command, input=data, capture_output=True, check=True).stdout


class Issuer(ThreadingHTTPServer):
    """A sign-in gets a token with `claims`, valid for `lifetime` seconds."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.claims: dict[str, object] = {
            "preferred_username": "ann",
            "scope": f"{PERMISSIONS} broker.tag:administrator",
        }
        self.lifetime = 300
        self.refreshes = 0
        self.refresh_tokens: set[str] = set()
        self._codes: dict[str, Form] = {}
        self._key = tempfile.NamedTemporaryFile()  # noqa: SIM115 (__exit__ closes it)
        openssl("genrsa", "-out", self._key.name, "2048")
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()
        self._key.close()

    def settings(self) -> str:
        """The section for a broker's config file."""
        return (
            f'[oauth]\nissuer = "{self.url}"\nresource-server-id = "broker"\ntimeout = "30s"\n'
            f'preferred-username-claims = ["preferred_username"]\nui-client-id = "{CLIENT_ID}"\n'
        )

    def token(self, **claims: object) -> str:
        """A token of `app` with all permissions and no tag, unless `claims` say otherwise."""
        defaults = {"iss": self.url, "aud": "broker", "sub": "app", "scope": PERMISSIONS}
        claims = {**defaults, "exp": int(time.time()) + self.lifetime, **claims}
        parts = ({"typ": "JWT", "alg": "RS256", "kid": "1"}, claims)
        signed = ".".join(encode(json.dumps(part).encode()) for part in parts)
        signature = openssl("dgst", "-sha256", "-sign", self._key.name, data=signed.encode())
        return f"{signed}.{encode(signature)}"

    def get(self, path: str, query: Form) -> Answer:
        if path == "/.well-known/openid-configuration":
            return 200, {
                "issuer": self.url,
                "jwks_uri": f"{self.url}/keys",
                "authorization_endpoint": f"{self.url}/authorize",
                "token_endpoint": f"{self.url}/token",
            }
        if path == "/keys":
            line = openssl("rsa", "-in", self._key.name, "-noout", "-modulus").decode()
            modulus = encode(bytes.fromhex(line.removeprefix("Modulus=")))
            return 200, {"keys": [{"kty": "RSA", "kid": "1", "n": modulus, "e": "AQAB"}]}
        return self._authorize(query) if path == "/authorize" else (404, "Not found")

    def redeem(self, form: Form) -> Answer:
        """Each code and each refresh token works once."""
        if form["grant_type"] == "refresh_token":
            is_valid = form["refresh_token"] in self.refresh_tokens
            self.refresh_tokens.discard(form["refresh_token"])
            self.refreshes += is_valid
        else:
            challenge = encode(hashlib.sha256(form["code_verifier"].encode()).digest())
            proven = {"code_challenge": challenge, "redirect_uri": form["redirect_uri"]}
            is_valid = proven.items() <= self._codes.pop(form["code"], {}).items()
        if not is_valid or form["client_id"] != CLIENT_ID:
            return 400, {"error": "invalid_grant"}
        refresh_token = secrets.token_urlsafe()
        self.refresh_tokens.add(refresh_token)
        token = self.token(**self.claims)
        return 200, {"token_type": "Bearer", "access_token": token, "refresh_token": refresh_token}

    def _authorize(self, query: Form) -> Answer:
        needed = {"response_type": "code", "client_id": CLIENT_ID, "code_challenge_method": "S256"}
        if not needed.items() <= query.items():
            return 400, f"The request needs {needed}"
        code = secrets.token_urlsafe()
        self._codes[code] = query

        def link(label: str, **result: str) -> str:
            answer = urlencode({**result, "state": query["state"], "iss": self.url})
            target = html.escape(f"{query['redirect_uri']}?{answer}")
            return f'<p><a id="{label.lower()}" href="{target}">{label}</a>'

        head = '<!doctype html><title>Issuer</title><link rel="icon" href="data:,">'
        return 200, head + link("Allow", code=code) + link("Deny", error="access_denied")


class Handler(BaseHTTPRequestHandler):
    server: Issuer

    def do_GET(self) -> None:
        path, _, query = self.path.partition("?")
        self._send(self.server.get(path, dict(parse_qsl(query))))

    def do_POST(self) -> None:
        form = self.rfile.read(int(self.headers["content-length"])).decode()
        self._send(self.server.redeem(dict(parse_qsl(form, keep_blank_values=True))))

    def log_message(self, format: str, *args: object) -> None:
        """Keeps requests out of the tests' output."""

    def _send(self, answer: Answer) -> None:
        status, content = answer
        kind = "text/html" if isinstance(content, str) else "application/json"
        body = (content if isinstance(content, str) else json.dumps(content)).encode()
        self.send_response(status)
        self.send_header("content-type", kind)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

"""What the MQTT, STOMP, WebSocket and stream ports share: TLS, PROXY headers, logins and waves.
Remote clients appear only as addresses in PROXY headers."""

import itertools
import socket
import ssl
import subprocess
import tempfile
import unittest

from harness import TIMEOUT_SECONDS, binary, run_cli
from harness.server import Server
from harness.stream_client import StreamClient, StreamError

LOGIN = ("app", "password")
PROTOCOLS = ("mqtt", "stomp")
LISTENERS = (*PROTOCOLS, "websocket", "stream")
SCHEMES = {"mqtt": ("mqtt", "mqtts"), "stomp": ("stomp", "stomp+ssl"), "ws": ("ws", "wss")}
SCHEMES["stream"] = ("rabbitmq-stream", "rabbitmq-stream+tls")
ACCEPTED = {"mqtt": b"\x20\x02\0\0", "stomp": b"CONN"}
NOT_AUTHORIZED = {"mqtt": b"\x20\x02\0\x05", "stomp": b"ERRO"}
UPGRADE = (
    "GET /ws HTTP/1.1\r\nUpgrade: websocket\r\nConnection: upgrade\r\nSec-WebSocket-Version: 13\r\n"
    "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Protocol: {}\r\n{}\r\n"
)


def first_frame(protocol: str, login: tuple[str, ...]) -> bytes:
    if protocol == "stomp":
        headers = "login:{}\npasscode:{}\n".format(*login) if login else ""
        return f"CONNECT\n{headers}\n\0".encode()
    body = b"\0\4MQTT\4" + (b"\xc2" if login else b"\2") + b"\0\0"
    body += b"".join(len(text).to_bytes(2) + text.encode() for text in ("", *login))
    return bytes([0x10, len(body)]) + body


class ClientPorts(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        flags = [f"--{name}-proxy-protocol" for name in LISTENERS]
        flags += ["--tls-client-ca=ca.crt", "--tls-client-cert=optional"]
        flags += ["--mqtt-anonymous-user=app", "--handshake-timeout=60s"]
        listeners = [*LISTENERS, *(f"{name}-plaintext" for name in LISTENERS)]
        server = Server(*flags, listeners=listeners, admin=("admin", "password"), tls=True)
        cls.server = cls.enterClassContext(server)
        run_cli("certs", f"--dir={server.path}", "client", "app")
        cls.tls = ssl.create_default_context(cafile=server.ca)
        cls.certified = ssl.create_default_context(cafile=server.ca)
        cls.certified.load_cert_chain(server.path / "app.crt", server.path / "app.key")
        for user in ("app", "leaver"):
            server.cli("user", "add", user, stdin="password\n")
            server.cli("user", "permit", user, "--read=.*")

    def connect(self, port: str, tls: ssl.SSLContext | None = None) -> socket.socket:
        host, number = self.server.addresses[SCHEMES[port][bool(tls)]].split(":")
        plain = self.enterContext(socket.create_connection((host, int(number)), TIMEOUT_SECONDS))
        plain.sendall(b"PROXY TCP4 192.0.2.1 127.0.0.1 40000 1883\r\n")
        return self.enterContext(tls.wrap_socket(plain, server_hostname=host)) if tls else plain

    def answer(
        self,
        protocol: str,
        login: tuple[str, ...],
        tls: ssl.SSLContext | None,
        headers: str | None = None,
    ) -> bytes:
        """The first four bytes of the answer to a login. With `headers`, over a WebSocket."""
        client = self.connect(protocol if headers is None else "ws", tls)
        frame, reader = first_frame(protocol, login), self.enterContext(client.makefile("rb"))
        if headers is None:
            client.sendall(frame)
            return reader.read(4)
        client.sendall(UPGRADE.format(protocol, headers).encode())
        self.assertIn(b" 101 ", reader.readline())
        while reader.readline().strip():
            pass
        client.sendall(bytes([0x82, 0x80 | len(frame), 0, 0, 0, 0]) + frame)
        reader.read(2 if reader.read(2)[1] == 126 else 0)
        return reader.read(4)

    def test_a_remote_client_needs_tls_for_its_password_and_may_use_a_certificate(self) -> None:
        for name, headers in itertools.product(PROTOCOLS, (None, "")):
            with self.subTest(name, headers=headers):
                self.assertEqual(self.answer(name, LOGIN, self.tls, headers), ACCEPTED[name])
                self.assertEqual(self.answer(name, LOGIN, None, headers), NOT_AUTHORIZED[name])
                self.assertEqual(self.answer(name, (), self.certified, headers), ACCEPTED[name])

    def test_the_stream_port_has_the_same_rules_for_a_remote_client(self) -> None:
        def log_in(tls: ssl.SSLContext | None, user: str, password: str) -> None:
            client = StreamClient(self.connect("stream", tls))
            self.addCleanup(client.close)
            client.log_in(user, password, "/")

        log_in(self.tls, *LOGIN)
        log_in(self.certified, "", "")
        for tls, login in ((None, LOGIN), (self.tls, ("", ""))):
            with self.assertRaisesRegex(StreamError, "code 8"):
                log_in(tls, *login)

    def test_a_name_without_a_password_must_be_the_one_in_the_certificate(self) -> None:
        self.assertEqual(self.answer("mqtt", ("/:app", ""), self.certified), ACCEPTED["mqtt"])
        for name in PROTOCOLS:
            self.assertEqual(self.answer(name, ("app", ""), self.certified), ACCEPTED[name])
            self.assertNotEqual(self.answer(name, ("app", ""), self.tls), ACCEPTED[name])
            self.assertNotEqual(self.answer(name, ("admin", ""), self.certified), ACCEPTED[name])

    def test_only_a_protocol_with_an_anonymous_user_admits_anonymous_clients(self) -> None:
        self.assertEqual(self.answer("mqtt", (), None), ACCEPTED["mqtt"])
        self.assertEqual(self.answer("stomp", (), None), NOT_AUTHORIZED["stomp"])

    def test_a_page_that_is_not_listed_needs_a_password(self) -> None:
        page = "Origin: https://app.example\r\n"
        for name, tls in itertools.product(PROTOCOLS, (self.tls, self.certified)):
            self.assertEqual(self.answer(name, (), tls, page), NOT_AUTHORIZED[name])
            self.assertEqual(self.answer(name, LOGIN, tls, page), ACCEPTED[name])

    def test_a_wave_from_one_address_waits_for_its_handshakes(self) -> None:
        frame, clients = first_frame("mqtt", ()), [self.connect("mqtt") for _ in range(300)]
        for part, client in itertools.product((frame[:1], frame[1:]), clients):
            client.sendall(part)
        self.assertEqual({client.recv(4) for client in clients}, {ACCEPTED["mqtt"]})

    def test_a_reachable_port_with_an_anonymous_user_gets_a_warning(self) -> None:
        data = self.enterContext(tempfile.TemporaryDirectory())
        command = [binary(), "serve", "--standalone", "--print-config", f"--data={data}"]
        command += ["--mqtt-listen=0.0.0.0:1883", "--stomp-listen=0.0.0.0:61613", "--insecure"]
        command += ["--mqtt-anonymous-user=app"]
        warnings = subprocess.run(command, check=True, capture_output=True, text=True).stderr
        self.assertIn("mqtt-listen 0.0.0.0:1883 without a login", warnings)
        self.assertNotIn("stomp-listen", warnings)

    def test_a_deleted_user_is_disconnected(self) -> None:
        client = self.connect("stomp", self.tls)
        client.sendall(first_frame("stomp", ("leaver", "password")))
        self.assertEqual(client.recv(4), ACCEPTED["stomp"])
        self.server.cli("user", "delete", "leaver")
        self.assertIn(b"the user was deleted", b"".join(iter(lambda: client.recv(4096), b"")))

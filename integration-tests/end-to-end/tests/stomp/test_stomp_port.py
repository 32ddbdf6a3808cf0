"""STOMP on a standalone broker with TLS, an anonymous user and session queues."""

import socket
import ssl
import unittest

from harness import TIMEOUT_SECONDS
from harness.server import Server
from harness.stomp_client import StompClient, StompError

LOGIN = ("app", "password")


class StompPort(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        flags = ["--stomp-anonymous-user=app", "--stomp-session-queues=.*-user[^/]+"]
        flags += ["--consumers-per-connection-max=2"]
        listeners = ("stomp", "stomp-plaintext")
        server = Server(*flags, listeners=listeners, admin=("admin", "password"), tls=True)
        cls.ports = cls.enterClassContext(server).addresses
        cls.tls = ssl.create_default_context(cafile=server.ca)
        server.cli("user", "add", "app", stdin="password\n")
        server.cli("user", "permit", "app", "--write=app.*", "--read=app.*")

    def connect(self):
        client = StompClient(f"stomp://{self.ports['stomp']}", LOGIN)
        self.addCleanup(client.close)
        return client

    def exchange_over_tls(self, frames):
        """Returns all that the broker sends until it closes the connection."""
        host, port = self.ports["stomp+ssl"].split(":")
        plain = socket.create_connection((host, int(port)), TIMEOUT_SECONDS)
        with self.tls.wrap_socket(plain, server_hostname=host) as secure:
            secure.sendall(frames)
            return b"".join(iter(lambda: secure.recv(4096), b"")).decode()

    def test_an_anonymous_client_of_version_1_0_gets_its_receipts_in_order(self):
        frames = b"CONNECT\n\n\0SEND\ndestination:app-user0\nreceipt:1\n\n\0"
        frames += b"BEGIN\ntransaction:t\nreceipt:2\n\n\0DISCONNECT\nreceipt:3\n\n\0"
        connected, *receipts, _ = self.exchange_over_tls(frames).split("\0")
        self.assertIn("\nversion:1.0\n", connected)
        self.assertEqual(receipts, [f"RECEIPT\nreceipt-id:{number}\n\n" for number in "123"])

    def test_a_handshake_that_fails_gets_an_error(self):
        for head in (b"SEND", b"STOMP\naccept-version:2.0", b"CONNECT\nlogin:app\npasscode:no"):
            self.assertRegex(self.exchange_over_tls(head + b"\n\n\0"), "^ERROR\n")

    def test_a_silent_client_gets_heart_beats_and_is_closed(self):
        answer = self.exchange_over_tls(b"STOMP\naccept-version:1.1\nheart-beat:1,1\n\n\0")
        self.assertRegex(answer, "(?s)heart-beat:1000,1000\n.*\0\n+ERROR\n")

    def test_a_session_queue_needs_no_declaration_and_keeps_nothing(self):
        system, browser = self.connect(), self.connect()
        system.publish("/queue/app-user1", b"early")
        browser.subscribe("/queue/app-user1")
        system.publish("/queue/app-user2", b"other")
        system.publish("/queue/app-user1", b"own")
        got = browser.receive()
        self.assertEqual((got.body, got.headers["destination"]), (b"own", "/queue/app-user1"))
        for client, command in ((system, "SEND"), (browser, "SUBSCRIBE")):
            with self.assertRaisesRegex(StompError, "ACCESS_REFUSED"):
                client.call(command, {"destination": "/queue/secret-user1", "id": "s"})

    def test_a_connection_has_a_limited_number_of_subscriptions(self):
        client = self.connect()
        client.subscribe("/queue/app-user3")
        client.subscribe("/queue/app-user4")
        with self.assertRaisesRegex(StompError, "consumers-per-connection-max"):
            client.call("SEND", {"destination": "app-user3", "reply-to": "/temp-queue/t"})

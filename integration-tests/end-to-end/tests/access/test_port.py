"""The port itself: its limits, TLS, and the rules for opening it."""

import contextlib
import resource
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor

from harness import ClusterTest, Http, binary, eventually
from harness.server import Server, coordinator_flag

MEMORY_CAP_BYTES = 4 << 30


def cap_memory(pid):
    resource.prlimit(pid, resource.RLIMIT_DATA, (MEMORY_CAP_BYTES, MEMORY_CAP_BYTES))


class PortTest(ClusterTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cap_memory(cls.cluster.broker(1).pid)
        cls.cluster.add_user("admin", "password", "administrator")
        cls.next_id = 2

    def serve(self, *flags, tls=False):
        """Adds a broker to the cluster."""
        broker_id, PortTest.next_id = self.next_id, self.next_id + 1
        server = Server(coordinator_flag(self.cluster), *flags, broker_id=broker_id, tls=tls)
        return self.enterContext(server)

    def announce(self, http, path, length):
        """Announces a body without sending it."""
        return http.with_headers({"Content-Length": str(length)}).post(path, b"")

    def test_an_oversized_body_is_refused_before_it_is_sent(self):
        self.expect(413, self.announce(self.http, "/api/queues/%2F/q/get", 300_000))
        self.expect(413, self.announce(self.http, "/api/definitions", 1 << 40))

    def test_large_bodies_are_read_only_after_login(self):
        self.expect(401, self.announce(self.http.anonymous(), "/api/definitions", 1_000_000))
        self.expect(413, self.announce(self.http.anonymous(), "/api/session", 10_000))
        padded = b'{"queues": []}' + b" " * 3_000_000
        self.assertLess(self.http.post("/api/definitions", padded).status, 300)

    def test_a_chunked_body_has_the_same_limit(self):
        with contextlib.closing(self.http.connect()) as connection:
            connection.request("POST", "/api/session", iter([b" " * 10_000]))
            self.assertEqual(connection.getresponse().status, 413)

    def test_oversized_headers_are_refused(self):
        self.expect(431, self.http.with_headers({"X-Padding": "x" * 33_000}).get("/"))

    def test_an_address_has_a_limited_number_of_connections(self):
        http = Http(f"http://{self.serve().addresses['http']}", login=None)
        with contextlib.ExitStack() as stack:
            for _ in range(256):
                stack.enter_context(contextlib.closing(http.connect())).connect()
            self.assertIn("connections", self.expect(429, http.get("/"))["reason"])
            other = stack.enter_context(contextlib.closing(http.connect()))
            other.source_address = ("127.0.0.2", 0)
            other.request("GET", "/")
            self.assertEqual(other.getresponse().status, 200)
        eventually("the connections are closed", lambda: http.get("/").status == 200)

    def test_requests_over_the_rate_are_told_when_to_retry(self):
        server = self.serve("--http-requests-per-second=1")
        http = Http(f"http://{server.addresses['http']}", login=None)
        responses = [http.get("/") for _ in range(100)]
        self.assertEqual([response.status for response in responses[:10]], [200] * 10)
        refused = next(response for response in responses if response.status == 429)
        self.assertEqual(refused.headers["Retry-After"], "1")
        eventually("requests are allowed again", lambda: http.get("/").status == 200)

    def test_repeated_failed_logins_are_throttled(self):
        http = Http(f"http://{self.serve().addresses['http']}")

        def guess(number):
            return http.as_user("admin", f"wrong {number}").get("/api/whoami")

        # After these failures the delay is so long that few attempts can wait for their turn.
        for number in range(8):
            self.expect(401, guess(number))
        with ThreadPoolExecutor(12) as pool:
            statuses = {response.status for response in pool.map(guess, range(8, 20))}
        self.assertEqual(statuses, {401, 429})

    def test_only_a_development_broker_has_a_guest(self):
        http = Http(f"http://{self.serve().addresses['http']}")
        self.assertIn("no default user", self.expect(401, http.get("/api/whoami"))["reason"])
        self.expect(200, http.as_user("admin", "password").get("/api/whoami"))

    def test_the_port_uses_the_certificate_of_the_client_port(self):
        server = self.serve("--http-plaintext-listen=127.0.0.1:0", tls=True)
        ready = server.addresses
        context = ssl.create_default_context(cafile=server.ca)
        https = Http(f"https://{ready['https']}", login=("admin", "password"), tls=context)
        self.expect(200, https.get("/api/queues"))
        login = https.post("/api/session", {"username": "admin", "password": "password"})
        self.assertRegex(login.headers["Set-Cookie"], "^__Host-.*; Secure$")
        refusal = self.expect(400, Http(f"http://{ready['https']}", login=None).get("/"))
        self.assertIn("https://", refusal["reason"])
        self.expect(200, Http(f"http://{ready['http']}", login=None).get("/"))

    def test_a_port_for_other_machines_needs_tls_or_an_opt_out(self):
        # --print-config checks the addresses without binding them.
        command = [binary(), "serve", "--print-config", "--http-listen=0.0.0.0:15672"]
        refused = subprocess.run(command, capture_output=True, text=True, check=False)
        self.assertEqual(refused.returncode, 2)
        self.assertIn("--http-plaintext-login", refused.stderr)
        subprocess.run([*command, "--http-plaintext-login"], check=True, capture_output=True)

    def test_the_metrics_port_says_what_it_serves(self):
        metrics = Http(self.cluster.broker(1).metrics_url, login=None)
        self.assertIn(b"/metrics", metrics.get("/").body)
        self.expect(404, metrics.get("/api/overview"))

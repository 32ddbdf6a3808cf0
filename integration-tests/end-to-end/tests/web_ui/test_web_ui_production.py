"""The web UI as it is deployed: on a ZooKeeper ensemble, behind a reverse proxy with TLS."""

import json
import socket
import subprocess
import tempfile
import unittest
from pathlib import Path

from harness import Http, eventually, run_cli, stop
from harness.browser import ENTER, Browser
from harness.churn.zookeeper import JAVA
from harness.server import Server

ADMIN = ("admin", "correct horse")

PROXY = """
defaults
    mode http
    timeout connect 5s
    timeout client 60s
    timeout server 60s
listen ui
    bind fd@{listener} ssl crt {certificate}
    option forwardfor
    http-request set-header X-Forwarded-Proto https
    server broker {broker}
"""


class Production(unittest.TestCase):
    def setUp(self):
        self.path = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.members = self.start_two_of_three_zookeepers()
        self.browser = Browser()
        self.addCleanup(self.browser.close)
        eventually("the ensemble serves", lambda: all(map(serves, self.members[:2])))
        ensemble = ",".join(f"127.0.0.1:{port}" for port in self.members)
        server = Server(f"--zookeeper={ensemble}/bellwether", broker_id=1)
        self.server = self.enterContext(server)
        server.cli("user", "add", ADMIN[0], "--tag=administrator", stdin=ADMIN[1] + "\n")
        server.cli("user", "permit", ADMIN[0], "--configure=.*", "--write=.*", "--read=.*")
        self.http = Http(f"http://{server.addresses['http']}", ADMIN)
        self.url = self.start_proxy()

    def reserve_port(self):
        """A bound socket that does not listen keeps other tests from getting the port."""
        reservation = self.enterContext(socket.socket())
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        return reservation.getsockname()[1]

    def start_two_of_three_zookeepers(self):
        """Returns the client ports of all three."""
        ports = [[self.reserve_port() for _ in range(3)] for _ in range(3)]
        members = [
            f"server.{number}=127.0.0.1:{quorum}:{election};127.0.0.1:{client}"
            for number, (client, quorum, election) in enumerate(ports, 1)
        ]
        for number in (1, 2):
            data = self.path / f"zookeeper-{number}"
            data.mkdir()
            (data / "myid").write_text(str(number))
            settings = ["tickTime=2000", "initLimit=10", "syncLimit=5", "admin.enableServer=false"]
            (data / "zoo.cfg").write_text("\n".join([*settings, f"dataDir={data}", *members, ""]))
            command = [*JAVA, "org.apache.zookeeper.server.quorum.QuorumPeerMain", data / "zoo.cfg"]
            with (data / "log").open("w") as log:
                self.addCleanup(stop, subprocess.Popen(command, stdout=log, stderr=log))
        return [client for client, _, _ in ports]

    def start_proxy(self):
        run_cli("certs", f"--dir={self.path}", "ca")
        run_cli("certs", f"--dir={self.path}", "server", "localhost")
        certificate = self.path / "proxy.pem"
        parts = [(self.path / f"localhost.{kind}").read_text() for kind in ("crt", "key")]
        certificate.write_text("".join(parts))
        listener = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        config = self.path / "haproxy.cfg"
        broker = self.server.addresses["http"]
        config.write_text(
            PROXY.format(listener=listener.fileno(), certificate=certificate, broker=broker)
        )
        command = ["haproxy", "-q", "-n", "100", "-f", config]
        self.addCleanup(stop, subprocess.Popen(command, pass_fds=[listener.fileno()]))
        return f"https://localhost:{listener.getsockname()[1]}/"

    def bodies(self):
        page = self.http.get("/api/bellwether/queues/%2F/payouts/messages").json
        return [message["body_text"] for message in page["items"]]

    def test_a_dead_member_is_shown_and_a_removal_saves_its_copy(self):
        self.server.cli("queue", "declare", "payouts")
        self.server.cli("publish", "--queue=payouts", stdin="wrong\nright\n")
        self.browser.open(self.url)
        self.browser.fill(username=ADMIN[0], password="mistyped" + ENTER)
        self.browser.see("[role=alert]", "wrong password")
        self.assertFalse(self.browser.has("[role=alert]", "default user"))
        self.browser.fill(password=ADMIN[1] + ENTER)

        (note,) = json.loads(self.server.cli("cluster", "status", "--json"))["notes"]
        self.assertIn(f"127.0.0.1:{self.members[2]}", note)
        self.assertNotIn("The cluster is healthy.", self.server.cli("cluster", "status"))
        self.browser.see(".issue", note)
        self.browser.click("Cluster")
        self.browser.see(".badge", "Degraded")
        self.browser.see("p", "2 of 3 servers serving")
        self.browser.see(".issue", note)

        self.browser.open(f"{self.url}#/queues/%2F/payouts?tab=messages&body=wrong")
        self.browser.click("Select all", "label")
        self.browser.click("Remove selected")
        self.browser.click("Save a copy first", "label")
        self.browser.click("Remove messages")
        copy = "payouts.before-removal.jsonl"
        self.assertEqual(json.loads(self.browser.downloaded(copy))["body"], "wrong")
        self.assertEqual(self.bodies(), ["wrong", "right"])
        self.browser.click("Remove saved messages")
        self.browser.see("#toasts", "The saved file has exactly these.")
        self.assertEqual(self.bodies(), ["right"])
        self.browser.click("Publish a saved file")
        self.browser.type("[name=file]", str(self.browser.path / "downloads" / copy))
        self.browser.submit()
        self.assertEqual(self.bodies(), ["right", "wrong"])
        self.assertEqual(self.browser.problems(), [])


def serves(port):
    try:
        with socket.create_connection(("127.0.0.1", port), 1) as connection:
            connection.sendall(b"srvr")
            return b"Mode: " in connection.makefile("rb").read()
    except OSError:
        return False

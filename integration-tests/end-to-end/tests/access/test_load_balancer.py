"""Runs the configurations of docs/operate/client-ports.md. Only their addresses are replaced."""

import re
import socket
import ssl
import subprocess

import pika
from harness import REPOSITORY, ClusterTest, Http, binary, eventually, stop
from harness.server import Server, coordinator_flag

PAGE = REPOSITORY / "docs/operate/client-ports.md"
LOGIN = ("guest", "guest")
# Broker 1 belongs to `dev`, which only supplies the coordinator.
HOSTS = {2: "mq1.example", 3: "mq2.example", 4: "mq3.example"}


def block(language):
    _, section = PAGE.read_text().split("\n## Load balancers\n")
    (text,) = re.findall(rf"```{language}\n(.*?)```", section, re.DOTALL)
    return text


class LoadBalancerTest(ClusterTest):
    def setUp(self):
        path = self.cluster.path
        for what in (["ca"], ["server", "localhost", "127.0.0.1"]):
            subprocess.check_output([binary(), "certs", f"--dir={path}", *what])
        self.tls = ssl.create_default_context(cafile=path / "ca.crt")

        config = block("haproxy")
        self.servers = {broker_id: self.start_broker(broker_id) for broker_id in HOSTS}
        for broker_id, host in HOSTS.items():
            ports = self.servers[broker_id].addresses
            probe = self.servers[broker_id].port("admin")
            config = config.replace(f"{host}:5671 port 7420", f"{ports['amqps']} port {probe}")
            config = config.replace(f"{host}:15671 port 7420", f"{ports['https']} port {probe}")
        self.start_haproxy(config)

    def start_broker(self, broker_id):
        path = self.cluster.path
        flags = [coordinator_flag(self.cluster), "--tls=accept", "--amqp-guest", "--log=error"]
        flags += [f"--tls-cert={path}/localhost.crt", f"--tls-key={path}/localhost.key"]
        config = block("toml").replace("0.0.0.0:7420", "127.0.0.1:0")
        server = Server(*flags, broker_id=broker_id, listeners=["amqp"], config=config)
        return self.enterContext(server)

    def start_haproxy(self, config):
        """HAProxy inherits its listening sockets, so no other test can take their ports."""
        amqp, http = (self.enterContext(socket.create_server(("127.0.0.1", 0))) for _ in range(2))
        config = config.replace("bind :5671", f"bind fd@{amqp.fileno()}")
        config = config.replace("bind :15671", f"bind fd@{http.fileno()}")
        self.assertNotRegex(config, r"\.example|bind :")
        file = self.cluster.path / "haproxy.cfg"
        file.write_text(config)
        self.log = self.cluster.path / "haproxy.log"
        with self.log.open("w") as log:
            command = ["haproxy", "-n", "100", "-f", file]
            process = subprocess.Popen(command, stderr=log, pass_fds=[amqp.fileno(), http.fileno()])
        self.addCleanup(stop, process)
        self.amqp_port = amqp.getsockname()[1]
        self.browser = Http(f"https://127.0.0.1:{http.getsockname()[1]}", None, tls=self.tls)

    def connect(self):
        """Opens an AMQP connection through HAProxy. Returns it with the id of its broker."""
        parameters = pika.ConnectionParameters("127.0.0.1", self.amqp_port)
        parameters.credentials = pika.PlainCredentials(*LOGIN)
        parameters.ssl_options = pika.SSLOptions(self.tls)
        connection = self.enterContext(pika.BlockingConnection(parameters))
        # The broker can know the client's own port only from the PROXY header.
        port = connection._impl._transport._sock.getsockname()[1]

        def listed():
            connections = self.expect(200, self.http.get("/api/connections"))
            return [entry["node"] for entry in connections if entry["peer_port"] == port]

        (node,) = eventually("the client's address is listed", listed)
        return connection, int(node.removeprefix("bellwether@"))

    def test_clients_spread_out_and_avoid_drained_and_stopped_brokers(self):
        connections = {broker: client for client, broker in (self.connect() for _ in HOSTS)}
        self.assertEqual(connections.keys(), HOSTS.keys())

        login = self.browser.post("/api/session", {"username": LOGIN[0], "password": LOGIN[1]})
        session = self.browser.with_headers({"Cookie": login.headers["Set-Cookie"].split(";")[0]})
        for _ in HOSTS:
            self.expect(200, session.get("/api/whoami"))

        self.cluster.cli("cluster", "drain", "2")
        eventually("HAProxy notices the drain", lambda: "amqp/mq1 is DOWN" in self.log.read_text())
        # The next connection tries the stopped broker first, because that one has the fewest.
        connections[3].close()
        self.servers[3].stop()
        self.assertEqual({self.connect()[1] for _ in HOSTS}, {4})

        # The drained broker keeps the client that it has.
        channel = connections[2].channel()
        channel.queue_declare("orders", durable=True)
        channel.confirm_delivery()
        channel.basic_publish("", "orders", "42 apples")
        self.assertEqual(connections[4].channel().basic_get("orders", True)[2], b"42 apples")

"""AMQP 1.0 with npm's rhea: the manual's example, TLS, tokens, limits and the announced product."""

import json
import re
import subprocess
import sys
import unittest
from urllib.parse import urlsplit

from harness import REPOSITORY, TIMEOUT_SECONDS, ClusterTest
from harness.issuer import Issuer
from harness.server import Server

from tests.mqtt.test_mqtt_faults import LOGIN, Standalone

MANUAL = REPOSITORY / "docs/use/amqp10.md"
# The script's result is printed as JSON. `next` resolves to the context of an event.
TEMPLATE = """
const rhea = require("rhea");
const next = (emitter, name) => new Promise((resolve) => emitter.once(name, resolve));
const connection = rhea.connect({ reconnect: false, ...%s });
(async () => { %s })().then((result) => { console.log(JSON.stringify(result)); process.exit(); });
"""


def node(script):
    return subprocess.check_output(["node"], input=script, text=True, timeout=TIMEOUT_SECONDS)


def connected(script, port, **options):
    options = {"host": "127.0.0.1", "port": port, **options}
    return json.loads(node(TEMPLATE % (json.dumps(options), script)))


class Development(ClusterTest):
    def setUp(self):
        self.port = urlsplit(self.cluster.broker(1).amqp_url).port

    def as_guest(self, script):
        """Without a password, rhea logs in with ANONYMOUS."""
        return connected(script, self.port, username="anyone")

    def test_the_example_in_the_manual_prints_what_it_says(self):
        (script,) = re.findall(r"```js\n(.*?)```", MANUAL.read_text(), re.DOTALL)
        self.assertIn("port: 5672", script)
        self.assertEqual(node(script.replace("5672", str(self.port))), "resize 17\n")

    def test_more_messages_than_any_credit_or_window_arrive_in_order(self):
        script = """
            const sender = connection.open_sender("many");
            for (let number = 0; number < 5000; number++) {
                while (!sender.sendable()) await next(sender, "sendable");
                sender.send({ body: number });
            }
            const receiver = connection.open_receiver({ source: "many", credit_window: 5000 });
            const bodies = [];
            receiver.on("message", ({ message }) => bodies.push(message.body));
            while (bodies.length < 5000) await next(receiver, "message");
            return bodies;
        """
        self.assertEqual(self.as_guest(script), list(range(5000)))

    def test_a_wrong_virtual_host_fails_in_each_client(self):
        script = 'return (await next(connection, "connection_error")).error.description;'
        reason = connected(script, self.port, username="anyone", hostname="vhost:typo")
        self.assertIn("typo", reason)
        uri = f"amqp://guest:guest@127.0.0.1:{self.port}/typo"
        script = "from rabbitmq_amqp_python_client import Environment\n"
        script += f"Environment(uri={uri!r}).connection().dial()"
        command = [sys.executable, "-c", script]
        ended = subprocess.run(command, capture_output=True, timeout=TIMEOUT_SECONDS, check=False)
        self.assertIn(b"ConnectionException", ended.stderr)

    def test_an_idle_sender_is_detached_when_it_loses_its_permission(self):
        permissions = "/api/permissions/%2F/idle"
        self.expect(201, self.http.put("/api/users/idle", {"password": "a-password", "tags": ""}))
        self.expect(201, self.http.put(permissions, {"configure": "", "write": ".*", "read": ""}))
        script = """
            const sender = connection.open_sender("/exchanges/amq.fanout");
            await next(sender, "sendable");
            const detached = next(sender, "sender_error");
            const Authorization = "Basic " + btoa("guest:guest");
            const headers = { Authorization, "Content-Type": "application/json" };
            const body = JSON.stringify({ configure: "", write: "other", read: "" });
            await fetch("URL", { method: "PUT", headers, body });
            await detached;
            return sender.error.condition;
        """.replace("URL", self.http.url + permissions)
        condition = connected(script, self.port, username="idle", password="a-password")
        self.assertEqual(condition, "amqp:unauthorized-access")

    def test_a_browser_of_a_queue_is_refused(self):
        script = """
            const source = { address: "browsed", distribution_mode: "copy" };
            const { receiver } = await next(connection.open_receiver({ source }), "receiver_error");
            return receiver.error.condition;
        """
        self.assertEqual(self.as_guest(script), "amqp:not-implemented")


class Secured(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.issuer = cls.enterClassContext(Issuer())
        config = "amqp-announce-rabbitmq = false\n" + cls.issuer.settings()
        limit = "--producers-per-connection-max=1"
        server = Server(limit, admin=("admin", "password"), tls=True, config=config)
        cls.port = cls.enterClassContext(server).port("amqps")
        cls.tls = {"transport": "tls", "ca": server.ca.read_text(), "servername": ""}

    def over_tls(self, script, password="password"):
        return connected(script, self.port, username="admin", password=password, **self.tls)

    def test_a_setting_announces_the_true_product(self):
        about = self.over_tls(
            'await next(connection, "connection_open"); return connection.properties;'
        )
        self.assertEqual(about["product"], "Bellwether")
        self.assertEqual(about["version"], about["bellwether:version"])

    def test_a_wrong_password_and_an_anonymous_login_are_refused(self):
        script = 'return (await next(connection, "connection_error")).error.condition;'
        for password in ("wrong", None):
            self.assertEqual(self.over_tls(script, password), "amqp:unauthorized-access")

    def test_a_sender_above_the_limit_is_refused_and_the_first_goes_on(self):
        script = """
            const first = connection.open_sender("limited");
            await next(first, "sendable");
            const { sender } = await next(connection.open_sender("limited"), "sender_error");
            first.send({ body: "m" });
            await next(first, "accepted");
            return sender.error.description;
        """
        self.assertIn("producers-per-connection-max", self.over_tls(script))

    def test_a_new_token_without_the_read_scope_detaches_a_receiver(self):
        script = """
            const receiver = connection.open_receiver("guarded");
            await next(receiver, "receiver_open");
            const detached = next(receiver, "receiver_error");
            const pair = { name: "pair", source: "/management", target: "/management" };
            const responses = connection.open_receiver({ ...pair });
            await next(responses, "receiver_open");
            const requests = connection.open_sender({ ...pair });
            await next(requests, "sendable");
            const fields = { message_id: "1", subject: "PUT", to: "/auth/tokens", reply_to: "$me" };
            requests.send({ ...fields, body: Buffer.from("TOKEN") });
            const { message } = await next(responses, "message");
            await detached;
            return [message.subject, receiver.error.condition];
        """.replace("TOKEN", self.issuer.token(scope="broker.write:*/*"))
        self.assertEqual(
            self.over_tls(script, self.issuer.token()), ["204", "amqp:unauthorized-access"]
        )


class MemoryAlarm(Standalone):
    def test_a_sender_waits_for_credit_while_a_receiver_of_its_connection_goes_on(self):
        port = self.server.port("amqp")
        login = {"username": LOGIN[0], "password": LOGIN[1]}
        script = """
            const sender = connection.open_sender("work");
            await next(sender, "sendable");
            sender.send({ body: "before" });
            await next(sender, "accepted");
            return true;
        """
        self.assertTrue(connected(script, port, **login))
        ballast = [f"{self.http.url}/api/vhosts/{host}" for host in self.fill_memory()]
        script = """
            const sender = connection.open_sender("work");
            await next(sender, "sender_open");
            const receiver = connection.open_receiver("work");
            const first = (await next(receiver, "message")).message.body;
            const hadCredit = sender.sendable();
            const resumed = next(sender, "sendable");
            const { username, password } = connection.options;
            const headers = { Authorization: "Basic " + btoa(`${username}:${password}`) };
            for (const url of BALLAST) await fetch(url, { method: "DELETE", headers });
            await resumed;
            sender.send({ body: "after" });
            return [first, hadCredit, (await next(receiver, "message")).message.body];
        """.replace("BALLAST", json.dumps(ballast))
        self.assertEqual(connected(script, port, **login), ["before", False, "after"])

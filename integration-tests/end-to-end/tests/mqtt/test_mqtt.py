"""MQTT with third-party clients: the manual's example, TLS and permissions."""

import re
import subprocess
import unittest
from urllib.parse import urlsplit

from harness import REPOSITORY, TIMEOUT_SECONDS, ClusterTest, eventually
from harness.mqtt_client import MqttClient
from harness.server import Server

MANUAL = REPOSITORY / "docs/use/mqtt.md"
PASSWORD = "a long password"


def run(*command: str) -> str:
    """Returns the output of a command that must succeed."""
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
    )
    if done.returncode != 0:
        raise AssertionError(f"{command[0]} failed: {done.stderr}")
    return done.stdout


class ThreeBrokers(ClusterTest):
    brokers = 3

    def client(self, client_id: str, user: str = "guest", persistent: bool = False) -> MqttClient:
        login = (user, "guest" if user == "guest" else PASSWORD)
        client = MqttClient(self.cluster.broker(1).mqtt_url, client_id, persistent, login)
        self.addCleanup(client.close)
        return client

    def restrict(self, user: str, pattern: str) -> None:
        body = {"exchange": "amq.topic", "write": pattern, "read": pattern}
        self.assertLess(self.http.put(f"/api/topic-permissions/%2F/{user}", body).status, 300)
        probe = self.client("", user)
        eventually("the permission applies", lambda: not probe.publish("elsewhere", ""))

    def mosquitto_flags(self, user: str, client_id: str) -> list[str]:
        port = str(urlsplit(self.cluster.broker(1).mqtt_url).port)
        return ["-h", "127.0.0.1", "-p", port, "-u", user, "-P", PASSWORD, "-i", client_id]

    def test_the_example_in_the_manual_prints_what_it_shows(self) -> None:
        _, script, output = re.findall(r"```\w+\n(.*?)```", MANUAL.read_text(), re.DOTALL)
        for number, broker in enumerate(self.cluster.brokers, 1883):
            address = f"-h 127.0.0.1 -p {urlsplit(broker.mqtt_url).port} "
            self.assertIn(f"-p {number} ", script)
            script = script.replace(f"-p {number} ", address)
        self.assertEqual(run("sh", "-ec", script), output)

    def test_a_clean_member_gets_qos_1_and_leaves_its_messages_to_the_others(self) -> None:
        shared = "$share/billing/invoices"
        stopping = self.client("stopping")
        stopping.subscribe(shared, 2)
        self.assertEqual(stopping.last_reason, 1)
        self.assertTrue(self.client("shop").publish("invoices", "unfinished", 2))
        staying = self.client("staying", persistent=True)
        staying.subscribe(shared, 2)
        self.assertEqual(staying.last_reason, 2)
        stopping.close()
        self.assertEqual(staying.receive().payload, b"unfinished")

    def test_a_client_id_confines_publishes_subscriptions_and_wills(self) -> None:
        self.cluster.add_user("device", PASSWORD)
        self.restrict("device", r"^devices\.{client_id}\.")
        device = self.client("d7", "device")
        device.subscribe("devices/d7/#")
        self.assertFalse(device.publish("devices/d8/a", "foreign"))
        self.assertTrue(device.publish("devices/d7/a", "own"))
        self.assertEqual(device.receive().payload, b"own")
        for client_id, topic_filter in (("d7", "$share/devices.d7./#"), ("*", "devices/+/#")):
            with self.assertRaisesRegex(AssertionError, "was refused"):
                self.client(client_id, "device").subscribe(topic_filter)
        command = ["mosquitto_pub", *self.mosquitto_flags("device", "d9"), "-t", "devices/d9/a"]
        run(*command, "-n", "--will-topic", "devices/d9/will")
        with self.assertRaisesRegex(AssertionError, "not authorised"):
            run(*command, "-n", "--will-topic", "devices/d7/will")

    def test_a_resumed_session_loses_what_is_no_longer_permitted(self) -> None:
        self.cluster.add_user("ann", PASSWORD)
        away, present = self.client("away", "ann", persistent=True), self.client("present", "ann")
        for client in (away, present):
            client.subscribe("secret/#")
            client.subscribe("public/#")
        away.close()
        writer = self.client("writer")
        self.assertTrue(writer.publish("secret/a", "1") and writer.publish("public/a", "2"))
        # This permits the filter, but none of the topics that it matches.
        self.restrict("ann", r"^public\.#$")
        with self.assertRaises(ConnectionError):
            eventually("the connection is closed", present.poll)
        back = self.client("away", "ann", persistent=True)
        self.assertTrue(writer.publish("secret/a", "3") and writer.publish("public/a", "4"))
        self.assertEqual([back.receive().payload for _ in range(2)], [b"2", b"4"])

    def test_a_will_that_is_no_longer_permitted_is_discarded(self) -> None:
        self.cluster.add_user("bob", PASSWORD)
        watcher, device = self.client("watcher"), self.client("bob", "bob")
        watcher.subscribe("alarm")
        device.reconnect_with_will("alarm")
        self.restrict("bob", "^public")
        with self.assertRaisesRegex(ConnectionError, "DISCONNECT 0x87"):
            eventually("the connection is closed", device.poll)
        # A new connection with the same id would release the will, if the session still had it.
        self.assertTrue(self.client("bob").publish("alarm", "marker"))
        self.assertEqual(watcher.receive().payload, b"marker")


class Standalone(unittest.TestCase):
    def test_every_version_works_over_tls_and_needs_a_login(self) -> None:
        server = self.enterContext(Server(listeners=["mqtt"], admin=("admin", PASSWORD), tls=True))
        port = str(server.port("mqtts"))
        anonymous = ["-h", "127.0.0.1", "-p", port, "--cafile", str(server.ca), "-t", "t"]
        for version in ("mqttv31", "mqttv311", "mqttv5"):
            flags = [*anonymous, "-u", "admin", "-P", PASSWORD, "-V", version, "-q", "2"]
            run("mosquitto_pub", *flags, "-r", "-m", version)
            self.assertEqual(run("mosquitto_sub", *flags, "-C", "1"), version + "\n")
        with self.assertRaisesRegex(AssertionError, "Connection Refused"):
            run("mosquitto_pub", *anonymous, "-n")

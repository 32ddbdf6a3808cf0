"""Clean MQTT sessions that lag by more than their broker keeps in memory."""

import unittest
from contextlib import closing

from harness import Http
from harness.mqtt_client import MqttClient
from harness.server import Server

LOGIN = ("admin", "crocus-bulb")
MIB = 1024 * 1024


class LaggingSubscribers(unittest.TestCase):
    def setUp(self):
        # Messages for connections may take 12 MiB of memory.
        server = Server("--memory-limit=96MiB", listeners=["mqtt", "admin"], admin=LOGIN)
        self.server = self.enterContext(server)
        self.sender = self.client("sender")

    def client(self, name, **options):
        url = f"mqtt://{self.server.addresses['mqtt']}"
        return self.enterContext(closing(MqttClient(url, name, login=LOGIN, **options)))

    def burst(self, numbers):
        for number in numbers:
            self.assertTrue(self.sender.publish("pictures", bytes([number]) + bytes(MIB // 4)))

    def test_a_burst_waits_on_disk_and_arrives_in_order(self):
        backend = self.client("backend", receive_maximum=2)
        backend.subscribe("pictures")
        for numbers in (range(120), range(120, 240)):
            self.burst(numbers)
            self.assertEqual([backend.receive().payload[0] for _ in numbers], list(numbers))

    def test_a_slow_qos_0_subscriber_costs_no_other_its_backlog(self):
        backend = self.client("backend", receive_maximum=2)
        backend.subscribe("pictures")
        self.client("dashboard").subscribe("video", qos=0)
        self.burst(range(60))
        for _ in range(120):
            self.assertTrue(self.sender.publish("video", bytes(MIB // 4)))
        self.assertEqual([backend.receive().payload[0] for _ in range(60)], list(range(60)))

    def test_the_backlog_gives_way_at_max_bytes_and_no_publish_fails(self):
        self.server.cli("limit", "set", "max-bytes", "16MiB", "--vhost=/")
        backend = self.client("backend", receive_maximum=2)
        backend.subscribe("pictures")
        self.burst(range(240))
        with self.assertRaises(ConnectionError):
            for _ in range(240):
                backend.receive()
        metrics = Http(f"http://{self.server.addresses['admin']}").get("/metrics").body
        self.assertRegex(metrics, rb'bellwether_topic_dropped_messages_total\{reason="slow"\} [1-9]')

"""The MQTT state of several virtual hosts, which share one broker's memory."""

import itertools
import json
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pika
from harness import eventually
from harness.mqtt_client import MqttClient
from harness.rules.broker import ADMIN, PASSWORD, Broker

MIB = 1024 * 1024
# With a memory-limit of 96 MiB, one virtual host may take 12 MiB, and all of them 18 MiB.
BUDGET = 18 * MIB
# The state holds a retained message's topic in memory.
TOPIC = "x" * 60_000


class Tenants(unittest.TestCase):
    def setUp(self):
        self.broker = Broker(self.enterContext(ExitStack()))

    def client(self, vhost):
        self.broker.api("PUT", f"vhosts/{vhost}", {})
        url = f"mqtt://{self.broker.ports['mqtt']}"
        client = MqttClient(url, "device", True, (f"{vhost}:{ADMIN}", PASSWORD))
        return self.enterContext(closing(client))

    def totals(self):
        rows = json.loads(self.broker.cli(ADMIN, "session", "totals", "--json").stdout)
        return {row["vhost"]: row for row in rows}

    def test_bursts_from_amqp_lose_nothing_below_the_budget_and_stop_at_it(self):
        channels = []
        for vhost in ("a", "b", "c", "d"):
            self.client(vhost).subscribe("news")
            channels.append(self.enterContext(self.broker.amqp(ADMIN, vhost)).channel())
            channels[-1].tx_select()
        retained = pika.BasicProperties(headers={"x-mqtt-retain": True})

        def burst(numbers):
            """Each message retains a topic, which takes about 460 bytes of memory."""
            for channel, number in itertools.product(channels, numbers):
                channel.basic_publish("amq.topic", f"{number:0250}", b"on", retained)
            with ThreadPoolExecutor() as threads:
                list(threads.map(lambda it: it.tx_commit(), channels))
            for vhost in ("a", "b", "c", "d"):
                self.broker.api("GET", f"bellwether/sessions/{vhost}")
            return list(self.totals().values())

        for end in range(2_000, 8_001, 2_000):
            totals = burst(range(end - 2_000, end))
            self.assertEqual([row["retained"] for row in totals], [end] * 4, totals)
        totals = burst(range(8_000, 11_000))
        self.assertTrue(0.9 < sum(row["bytes"] for row in totals) / BUDGET < 1.01, totals)

    def test_the_sum_is_bounded_without_a_loss_and_freed_space_returns(self):
        clients, retained = {}, {}
        for vhost in ("a", "b", "c", "d"):
            clients[vhost], retained[vhost] = self.client(vhost), 0
            while clients[vhost].publish(f"{retained[vhost]}/{TOPIC}", "on", retain=True):
                retained[vhost] += 1
        for client in clients.values():
            client.subscribe("news")
            self.assertTrue(client.publish("news", "works"))
            self.assertEqual(client.receive().payload, b"works")
        totals = self.totals()
        self.assertEqual({vhost: row["retained"] for vhost, row in totals.items()}, retained)
        self.assertLess(sum(row["bytes"] for row in totals.values()), BUDGET + MIB, totals)
        self.assertLess(totals["d"]["bytes_max"], BUDGET / 2, totals)

        self.broker.api("DELETE", "vhosts/a")
        for number in range(20):
            topic = f"more/{number}/{TOPIC}"
            eventually("d has space", lambda it=topic: clients["d"].publish(it, "on", retain=True))

"""What an operator sees of AMQP 1.0: links in the CLI, the UI and the metrics, and annotations."""

import json
import re
from contextlib import closing
from urllib.parse import quote, urlsplit

import proton
from harness import Http, eventually
from harness.amqp10_client import Amqp10Client
from harness.browser import BrowserTest
from harness.queue_setup import QueueTest


class Operators(BrowserTest, QueueTest):
    def setUp(self):
        super().setUp()
        eventually("earlier connections are gone", lambda: self.gauges() == [0, 0, 0, 0])
        self.client = self.enterContext(closing(Amqp10Client(self.cluster.broker(1).amqp_url)))

    def gauges(self):
        metrics = Http(f"http://{urlsplit(self.cluster.broker(1).metrics_url).netloc}")
        text = metrics.get("/metrics").body.decode()
        return [int(it) for it in re.findall(r"^bellwether_amqp10_\S+ (\d+)", text, re.MULTILINE)]

    def hold_message(self, queue):
        self.declare(queue)
        self.client.send(proton.Message("m", address=f"/queues/{queue}"))
        return self.client.receive(self.client.receiver(f"/queues/{queue}", 5))[1]

    def test_links_are_listed_and_counted(self):
        self.hold_message("orders")
        self.assertEqual(self.gauges(), [1, 1, 1, 1])
        connections = json.loads(self.cluster.cli("connection", "list", "--json"))
        [name] = [it["connection"] for it in connections if it["protocol"] == "amqp1.0"]
        sender, receiver = json.loads(self.cluster.cli("connection", "links", name, "--json"))
        self.assertEqual((sender["direction"], sender["address"]), ("incoming", ""))
        self.assertEqual((receiver["credit"], receiver["unsettled"]), (4, 1))
        path = f"/api/connections/{quote(name)}"
        self.assertEqual(json.loads(self.http.get(path).body)["container_id"], "tests")
        [session] = json.loads(self.http.get(f"{path}/sessions").body)
        self.assertEqual([it["link_name"] for it in session["incoming_links"]], ["anonymous"])
        self.assertEqual(session["outgoing_links"][0]["source_address"], "/queues/orders")
        self.expect(404, self.http.get("/api/connections/gone/sessions"))
        self.log_in()
        self.visit("connections", name)
        self.browser.see("dd", "AMQP 1-0")
        self.browser.see("td", "/queues/orders")

    def test_a_backup_keeps_a_consumers_annotations(self):
        delivery = self.hold_message("retried")
        delivery.local.annotations = {proton.symbol("x-opt-reason"): "out of stock"}
        self.client.settle(delivery, proton.Delivery.MODIFIED)
        self.client.disconnect()
        backup = str(self.cluster.path / "backup")
        self.cluster.cli("backup", "--data", backup, "--queue=retried")
        self.expect(204, self.http.delete("/api/queues/%2F/retried"))
        self.declare("retried")
        self.cluster.cli("restore", "--data", backup)
        self.assertIn("out of stock", self.cluster.cli("queue", "browse", "retried", "--json"))

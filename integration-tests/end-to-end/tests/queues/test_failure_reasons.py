"""Why jobs failed, and why options do not apply: on the command line, in the UI and for consumers."""

import json
import subprocess
from contextlib import closing

import pika
import proton
from harness import TIMEOUT_SECONDS, binary, eventually
from harness.amqp10_client import Amqp10Client
from harness.browser import ENTER, BrowserTest
from harness.mqtt_client import MqttClient
from harness.queue_setup import QueueTest
from harness.stomp_client import StompClient

HEADER = "x-failure-reason"
DOWN = "carrier down"
MARKUP = "<b>carrier down</b>\x1b[2J\nfor: good"
REASONS = [DOWN] * 7 + [MARKUP] * 4 + [None] * 2


class FailureReasons(BrowserTest, QueueTest):
    brokers = 1

    def reject(self, queue, reasons):
        with closing(Amqp10Client(self.cluster.broker(1).amqp_url)) as client:
            link = client.receiver(f"/queues/{queue}", len(reasons))
            for reason in reasons:
                _, delivery = client.receive(link)
                delivery.local.undeliverable = True
                if reason:
                    delivery.local.annotations = {proton.symbol(HEADER): reason}
                client.settle(delivery, proton.Delivery.MODIFIED)
            client.disconnect()

    def fail_jobs(self, queue):
        bodies = [f"job {number}" for number in range(len(REASONS))]
        self.declare(f"{queue}.failed")
        self.declare(queue, dead_letter_exchange="", dead_letter_routing_key=f"{queue}.failed")
        self.publish(queue, *bodies)
        self.reject(queue, REASONS)
        self.wait_for(f"{queue}.failed", bodies)
        return bodies

    def counts(self, queue, *flags):
        found = json.loads(self.cluster.cli("queue", "failures", queue, "--json", *flags))
        return {group["failure_reason"]: group["messages"] for group in found["groups"]}

    def errors(self, command):
        words = [binary(), *command.split(), "--connect", self.cluster.broker(1).address]
        return subprocess.run(
            words, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
        ).stderr

    def test_commands_group_filter_and_redrive_by_reason(self):
        bodies = self.fail_jobs("cli")
        self.assertEqual(self.counts("cli.failed"), {DOWN: 7, MARKUP: 4, None: 2})
        self.assertEqual(self.counts("cli.failed", "--failure-contains", DOWN), {DOWN: 7, MARKUP: 4})
        self.assertEqual(self.counts("cli.failed", "--no-failure-reason"), {None: 2})
        for command in ("failures", "browse", "search"):
            printed = self.cluster.cli("queue", command, "cli.failed")
            self.assertRegex(printed, "<b>carrier down</b>.+for: good")
            self.assertNotIn("\x1b", printed)

        self.cluster.cli("queue", "redrive", "cli.failed", "--failure-reason", DOWN)
        self.wait_for("cli", bodies[:7])
        self.reject("cli", [None] * 7)
        self.wait_for("cli.failed", bodies[7:] + bodies[:7])
        self.assertEqual(self.counts("cli.failed"), {MARKUP: 4, None: 9})

        self.declare("quarantine")
        self.cluster.cli("queue", "move", "cli.failed", "quarantine", "--failure-contains=<b>")
        self.assertEqual(self.counts("quarantine"), {MARKUP: 4})

    def test_a_kept_message_returns_without_its_reason(self):
        self.declare("kept", dead_letter_exchange="nowhere")
        self.publish("kept", "job")
        self.reject("kept", [DOWN])
        path = "/api/queues/%2F/kept"
        eventually("it is kept", lambda: self.expect(200, self.http.get(path)).get("kept"))
        self.cluster.cli("queue", "redrive", "kept")
        self.wait_for("kept", ["job"])
        self.assertEqual(self.counts("kept"), {None: 1})

    def test_the_ui_groups_shows_and_redrives_by_reason(self):
        bodies = self.fail_jobs("ui")
        self.log_in()
        self.visit("queues", "/", "ui.failed", query="?tab=messages")
        self.browser.see("td", "rejected (7)")
        self.browser.see("td", "<b>carrier down</b>")
        self.browser.see(".failure", "<b>carrier down</b>")
        self.browser.click("Show these", "tr:last-child button")
        self.browser.see("[role=status]", "Found 2 messages among 13.")
        self.browser.click("Clear")
        self.browser.click("Redrive these", "tr:first-child button")
        self.browser.submit()
        self.wait_for("ui", bodies[:7])
        self.browser.see(".card-head", "Among 6 messages")
        self.browser.fill(failure_contains="good" + ENTER)
        self.browser.see("[role=status]", "Found 4 messages among 6.")
        self.browser.click("Redrive", "header button")
        self.browser.fill(failure_part="good")
        self.browser.submit()
        self.wait_for("ui.failed", bodies[11:])

    def test_every_protocol_reads_the_reason_of_a_dead_letter(self):
        broker = self.cluster.broker(1)
        for queue in ("amqp", "amqp10", "stomp"):
            self.declare(queue)
            binding = f"/api/bindings/%2F/e/amq.topic/q/{queue}"
            self.expect(201, self.http.post(binding, {"routing_key": "failed"}))
        mqtt = self.enterContext(closing(MqttClient(broker.mqtt_url, "reader")))
        mqtt.subscribe("failed")
        self.declare("all", dead_letter_exchange="amq.topic", dead_letter_routing_key="failed")
        reason = "größe: 5"
        with pika.BlockingConnection(pika.URLParameters(broker.amqp_url)) as connection:
            channel = connection.channel()
            channel.basic_publish("", "all", b"job", pika.BasicProperties(headers={"own": 1}))
            self.reject("all", [reason])
            self.wait_for("amqp", ["job"])
            self.assertEqual(channel.basic_get("amqp")[1].headers[HEADER], reason)
        with closing(Amqp10Client(broker.amqp_url)) as client:
            message, _ = client.receive(client.receiver("/queues/amqp10", 1))
            self.assertEqual(message.annotations[HEADER], reason)
        with closing(StompClient(broker.stomp_url)) as client:
            client.subscribe("/amq/queue/stomp")
            self.assertIn(client.receive().headers[HEADER], (reason, reason.replace(":", "\\c")))
        self.assertIn((HEADER, reason), mqtt.receive().properties.UserProperty)

    def test_a_refused_declaration_names_what_differs(self):
        grouped = "queue declare grouped --group-by routing-key"
        by_id = "queue declare once --deduplicate-by message-id --cache-ttl"
        for first, second, expected in [
            (grouped, f"{grouped} --max-length 5", "max-length is none, not 5"),
            (f"{by_id} 1s", f"{by_id} 2s", "cache-ttl is 1000, not 2000"),
            ("stream declare log", "stream declare log --max-age 1h", "max-age is none, not"),
            ("queue declare plain", "stream declare plain", "type is queue, not stream"),
        ]:
            self.cluster.cli(*first.split())
            self.assertIn(expected, self.errors(second))

    def test_a_policy_names_its_keys_without_effect(self):
        self.cluster.cli("queue", "declare", "own", "--delivery-limit=3", "--retry-delay=1s")
        said = self.errors("policy set p own --delivery-limit=9 --retry-delay=5m --max-length=9")
        self.assertIn("delivery-limit of policy p has no effect on queue own", said)
        self.assertIn("delayed-retry-min of policy p has no effect on queue own", said)
        self.assertNotIn("max-length", said)
        described = json.loads(self.cluster.cli("queue", "describe", "own", "--json"))
        names = [one["name"] for one in described["ignored"]]
        self.assertEqual(names, ["policy key delayed-retry-min", "policy key delivery-limit"])
        self.log_in()
        self.visit("queues", "/", "own")
        self.browser.see("dd", "the queue's own lower limit overrides it")

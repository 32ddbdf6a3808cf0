"""The states of browsed messages, long holds, and the ages of messages in the metrics."""

import json
import os
import signal
import subprocess
import time

import pika
from harness import Http, binary, eventually
from harness.browser import BrowserTest
from harness.schedule_setup import HOUR_MS, ScheduleTest, operations

LONG_HOLD_S = 60


class StuckTest(ScheduleTest):
    def hold(self, queue, name, broker=1):
        """Takes one message over AMQP, and returns the channel that holds it."""
        url = pika.URLParameters(self.cluster.broker(broker).amqp_url)
        url.client_properties = {"connection_name": name}
        url.heartbeat = 0
        channel = self.enterContext(pika.BlockingConnection(url)).channel()
        channel.basic_qos(prefetch_count=1)
        method, _, _ = next(channel.consume(queue, inactivity_timeout=20))
        self.assertIsNotNone(method)
        return channel

    def states(self, queue):
        return [message["state"] for message in self.browse(queue)["items"]]

    def fail_once(self, queue):
        self.cluster.cli("queue", "declare", queue, "--retry-delay", "1h")
        self.publish(queue, "failing")
        self.hold(queue, "failer").close()
        eventually("it waits", lambda: self.states(queue) == ["retry"])


class StuckMessages(StuckTest):
    brokers = 3

    def metric(self, name, queue):
        series = f'bellwether_queue_{name}{{virtual_host="/",queue="{queue}"}} '
        for broker in self.cluster.brokers:
            for line in (
                Http(broker.metrics_url).get("/metrics").body.decode().splitlines()
            ):
                if line.startswith(series):
                    return int(line.removeprefix(series))
        return -1

    def test_holders_on_every_broker_are_named(self):
        self.declare("shared")
        self.publish("shared", "a", "b", "c", "d", "e")
        for broker in (1, 2, 3):
            self.hold("shared", f"worker-{broker}", broker)
        items = self.browse("shared")["items"]
        holders = [
            (it["holder"]["client_name"], it["holder"]["broker"]) for it in items[:3]
        ]
        self.assertEqual(holders, [("worker-1", 1), ("worker-2", 2), ("worker-3", 3)])
        self.assertEqual([item["state"] for item in items[3:]], ["ready", "ready"])
        found = self.cluster.cli("queue", "search", "shared", "--body", "b")
        self.assertRegex(
            found, r"held for \w+ by worker-2 \(.*from 127.0.0.1:\d+, on broker 2"
        )

    def test_a_retry_and_a_scheduled_message_show_their_times(self):
        self.fail_once("timed")
        self.schedule("timed", "later", delay_ms=HOUR_MS)
        retry, scheduled = self.browse("timed")["items"]
        self.assertEqual(scheduled["state"], "scheduled")
        self.assertAlmostEqual(
            retry["retry_at_ms"], time.time() * 1000 + HOUR_MS, delta=HOUR_MS / 3
        )
        self.assertRegex(
            self.cluster.cli("queue", "browse", "timed"), r"(?s)retry at .* due at "
        )
        path = f"{operations('queues', 'timed')}/scheduled/release"
        self.expect(200, self.http.post(path, {"offsets": [retry["offset"]]}))
        eventually(
            "it is ready", lambda: self.states("timed") == ["ready", "scheduled"]
        )

    def test_more_states_than_fit_a_page_name_their_heads(self):
        self.declare("grouped", group_by="header:customer")
        url = pika.URLParameters(self.cluster.broker(1).amqp_url)
        channel = self.enterContext(pika.BlockingConnection(url)).channel()
        for number in range(1500):
            properties = pika.BasicProperties(headers={"customer": str(number % 2)})
            channel.basic_publish("", "grouped", b"x", properties)

        def all_messages():
            lines = self.cluster.cli(
                "queue", "browse", "grouped", "--limit", "2000", "--json"
            )
            messages = [json.loads(line) for line in lines.splitlines()]
            return messages if len(messages) == 1500 else None

        messages = eventually("all are stored", all_messages)
        heads = [message["offset"] for message in messages[:2]]
        self.assertEqual(
            [it.get("group_head") for it in messages], [None] * 2 + heads * 749
        )

    def test_a_dead_letter_queue_is_marked_in_the_metrics(self):
        self.declare("failed")
        self.dead_letter("source", "failed", "poison")
        eventually(
            "it is marked",
            lambda: self.metric("oldest_message_is_dead_letter", "failed") == 1,
        )
        eventually(
            "it ages", lambda: self.metric("oldest_message_age_seconds", "failed") > 0
        )
        self.assertEqual(self.metric("oldest_message_age_seconds", "source"), 0)

    def test_a_hung_native_handler_is_a_note(self):
        self.declare("hung")
        self.publish("hung", "job")
        address = self.cluster.broker(1).address
        command = [
            binary(),
            "consume",
            "hung",
            "--connect",
            address,
            "--exec",
            "sleep 150",
        ]
        worker = subprocess.Popen(
            command, stdout=subprocess.DEVNULL, start_new_session=True
        )
        self.addCleanup(worker.wait)
        self.addCleanup(os.killpg, worker.pid, signal.SIGKILL)
        eventually("it is held", lambda: self.states("hung") == ["unacked"])
        peer = self.browse("hung")["items"][0]["holder"]["peer"]
        self.assertNotIn("has held", self.cluster.cli("cluster", "status"))
        for seconds in range(10, LONG_HOLD_S + 1, 10):
            eventually(
                "it ages",
                lambda s=seconds: self.metric("longest_hold_seconds", "hung") >= s,
            )
        self.assertRegex(
            self.cluster.cli("queue", "explain", "hung"), f"held for 1m.* by .*{peer}"
        )
        eventually(
            "the status has a note",
            lambda: "message of queue hung"
            in self.cluster.cli("cluster", "status", "--check"),
        )


class StuckMessagesInTheWebUi(BrowserTest, StuckTest):
    def test_find_the_holder_and_release_a_retry(self):
        self.fail_once("jobs")
        self.publish("jobs", "hanging")
        self.hold("jobs", "billing-2")
        self.log_in()
        self.visit("queues", "/", "jobs", query="?tab=messages")
        self.browser.click("hanging", ".preview")
        self.browser.see(".message-detail a", "billing-2")
        self.browser.see(".message .badge", "waits for a retry")
        self.browser.click("failing", ".preview")
        self.browser.click("Release this message")
        self.browser.submit()
        eventually("it is ready", lambda: self.states("jobs") == ["ready", "unacked"])

"""The event exchange. With RABBITMQ_PREFIX, a real RabbitMQ must send the same events."""

import os
import shutil
import signal
import unittest
from contextlib import suppress

import pika
from harness import ClusterTest, eventually, rabbitmq, run_cli
from harness.server import Server

BINDING = {"source_name": "news", "destination_name": "jobs", "routing_key": "a.#", "vhost": "/"}
CONSUMER = {"consumer_tag": "worker", "queue": "jobs", "vhost": "/"}
APPLICATION_EVENTS = {
    "connection.created": {"user": "guest", "vhost": "/"},
    "channel.created": {"number": 7, "user": "guest", "vhost": "/"},
    "queue.created": {"name": "jobs", "durable": True, "user_who_performed_action": "guest"},
    "exchange.created": {"name": "news", "type": "topic", "vhost": "/"},
    "binding.created": BINDING,
    "consumer.created": {**CONSUMER, "ack_required": True},
    "consumer.deleted": CONSUMER,
    "binding.deleted": BINDING,
    "queue.deleted": {"name": "jobs", "vhost": "/"},
    "exchange.deleted": {"name": "news", "vhost": "/"},
    "channel.closed": {},
    "connection.closed": {},
}


def connect(url):
    return pika.BlockingConnection(pika.URLParameters(url))


def run_application(url):
    with connect(url) as connection:
        channel = connection.channel(7)
        channel.queue_declare("jobs", durable=True)
        channel.exchange_declare("news", "topic")
        channel.queue_bind("jobs", "news", "a.#")
        channel.basic_cancel(channel.basic_consume("jobs", print, consumer_tag="worker"))
        channel.queue_unbind("jobs", "news", "a.#")
        channel.queue_delete("jobs")
        channel.exchange_delete("news")


class Events(ClusterTest):
    brokers = 3

    def listen(self, url):
        channel = self.enterContext(connect(url)).channel()
        channel.queue_declare("", exclusive=True)
        channel.queue_bind("", "amq.rabbitmq.event", "#")
        return channel

    def expect_events(self, listener, expected):
        """`expected` has routing keys, each with some of its headers."""
        seen = []

        def has_seen(key):
            while (message := listener.basic_get("", True))[0]:
                seen.append((message[0].routing_key, message[1].headers))
            return any(it == key and expected[key].items() <= has.items() for it, has in seen)

        for key in expected:
            eventually(f"{key} is reported", lambda key=key: has_seen(key))
        self.assertTrue(all("timestamp_in_ms" in headers for _, headers in seen))

    def test_an_application_on_another_broker_is_reported(self):
        listener = self.listen(self.cluster.broker(1).amqp_url)
        run_application(self.cluster.broker(2).amqp_url)
        self.expect_events(listener, APPLICATION_EVENTS)

    def test_a_stopping_broker_reports_the_consumer_and_the_queue_of_a_silent_client(self):
        listener = self.listen(self.cluster.broker(1).amqp_url)
        stopping = self.cluster.broker(3)
        silent = connect(stopping.amqp_url).channel()
        silent.queue_declare("replies", exclusive=True)
        silent.basic_consume("replies", print)
        os.kill(stopping.pid, signal.SIGTERM)
        self.expect_events(listener, {"consumer.deleted": {"queue": "replies"}, "queue.deleted": {"name": "replies"}})
        self.cluster.wait_for_restart(stopping)

    def test_a_user_without_a_tag_may_listen_only_under_the_setting(self):
        self.expect(201, self.http.put("/api/users/app", {"password": "crocus-bulb", "tags": ""}))
        self.expect(201, self.http.put("/api/permissions/%2F/app", dict.fromkeys(["configure", "write", "read"], ".*")))
        broker = self.cluster.broker(1)
        url = broker.amqp_url.replace("guest:guest", "app:crocus-bulb")
        with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "open-events"):
            self.listen(url)
        self.addCleanup(run_cli, "cluster", "config", "unset", "open-events", "--connect", broker.address)
        run_cli("cluster", "config", "set", "open-events", "true", "--connect", broker.address)

        def listens():
            with suppress(pika.exceptions.ChannelClosedByBroker):
                return self.listen(url)

        eventually("the setting applies", listens)

    def test_policies_are_reported(self):
        listener = self.listen(self.cluster.broker(1).amqp_url)
        http = self.cluster.broker(2).http
        policy = {"pattern": "^short", "definition": {"max-length": 1}}
        self.expect(201, http.put("/api/policies/%2F/short", policy))
        self.expect(204, http.delete("/api/policies/%2F/short"))
        named = {"name": "short", "vhost": "/"}
        self.expect_events(listener, {"policy.set": named, "policy.cleared": named})

    def test_a_disk_alarm_is_reported_while_it_lasts(self):
        server = self.enterContext(Server(admin=("ann", "crocus-bulb")))
        listener = self.listen(f"amqp://ann:crocus-bulb@127.0.0.1:{server.port('amqp')}")
        above_free = int(shutil.disk_usage(server.path).free * 1.3) >> 20
        server.cli("cluster", "config", "set", "disk-free-min", f"{above_free}MiB")
        self.expect_events(listener, {"alarm.set": {"source": "disk"}})

    @unittest.skipUnless(rabbitmq.PREFIX, "RABBITMQ_PREFIX is not set")
    def test_rabbitmq_reports_the_same(self):
        server = rabbitmq.RabbitMq("event_exchange")
        self.addCleanup(server.close)
        url = f"amqp://127.0.0.1:{server.amqp_port}"
        listener = self.listen(url)
        run_application(url)
        self.expect_events(listener, APPLICATION_EVENTS)

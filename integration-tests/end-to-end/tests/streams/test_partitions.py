"""Partitioned streams in the CLI, the HTTP API, the metrics and over AMQP."""

import json
import shlex
import urllib.request

import pika
from harness import REPOSITORY, eventually
from harness.queue_setup import QueueTest

STREAMS = "/api/bellwether/partitioned-streams/%2F"
PAGE = REPOSITORY / "docs/use/partitioned-streams.md"


class Member:
    """An AMQP connection that reads the partitions of `shared` under one cursor."""

    def __init__(self, url):
        self.connection = pika.BlockingConnection(pika.URLParameters(url))
        self.channel = self.connection.channel()
        self.channel.basic_qos(prefetch_count=1)
        self.tags = {}
        arguments = {"x-stream-cursor": "workers", "x-stream-offset": "first"}
        for queue in ("shared-0", "shared-1"):
            self.channel.basic_consume(queue, self.receive, arguments=arguments)

    def receive(self, _channel, method, _properties, body):
        self.tags[body.decode()] = method.delivery_tag

    def received(self):
        self.connection.process_data_events(0.01)
        return sorted(self.tags)


class PartitionedStreams(QueueTest):
    def test_the_example_in_the_manual(self):
        lines = PAGE.read_text().split("```sh\n")[1].split("```")[0].splitlines()
        _, _, read, described, _ = (self.cluster.cli(*shlex.split(line)[1:]) for line in lines)
        self.assertEqual(read.split(), ["created", "paid"])
        self.assertIn("has 3 partitions, which retain 2 messages", described)
        self.expect(404, self.http.get(f"{STREAMS}/invoices"))
        self.expect(404, self.http.get("/api/queues/%2F/invoices-0"))

    def test_a_group_has_one_lag(self):
        self.create("lagging", 2)
        self.publish("lagging-0", "a")
        self.publish("lagging-1", "b", "c")
        self.cluster.cli("stream", "reset-cursor", "lagging", "audit", "--to", "first")
        found = self.expect(200, self.http.get(f"{STREAMS}/lagging"))
        self.assertEqual(found["groups"], [{"name": "audit", "lag": 3, "members": 0}])
        with urllib.request.urlopen(self.cluster.broker(1).metrics_url) as page:
            series = 'lag_messages{virtual_host="/",stream="lagging",group="audit"} 3'
            self.assertIn(series, page.read().decode())

    def test_a_member_hands_over_after_its_ack_and_takes_back_what_a_leaver_held(self):
        self.create("shared", 2)
        self.publish("shared-1", "held", "next")
        first = Member(self.cluster.broker(1).amqp_url)
        self.addCleanup(first.connection.close)
        eventually("the only member reads", lambda: first.received() == ["held"])
        second = Member(self.cluster.broker(1).amqp_url)
        self.publish("shared-0", "own")
        eventually("it keeps one partition", lambda: first.received() == ["held", "own"])
        self.assertEqual(second.received(), [])
        first.channel.basic_ack(first.tags["held"])
        eventually("the other one has moved", lambda: second.received() == ["next"])
        second.connection.close()
        eventually("it has moved back", lambda: first.received() == ["held", "next", "own"])

    def test_keys_do_not_move_while_a_partition_is_missing(self):
        self.create("broken", 3)
        self.expect(204, self.http.delete("/api/queues/%2F/broken-1"))
        self.expect(400, self.http.put(f"{STREAMS}/broken", {"partitions": 2}))
        publish = ("publish", "--stream", "broken", "--key", "hello", "m")
        with self.assertRaisesRegex(AssertionError, "lacks partitions"):
            self.cluster.cli(*publish)
        self.create("broken", 3)
        self.cluster.cli(*publish)
        self.assertEqual(self.bodies("broken-0"), ["m"])

    def test_a_refused_declaration_leaves_nothing(self):
        self.declare("taken-1")
        self.cluster.add_user("narrow", "a long password", "management", pattern="^denied(-0)?$")
        narrow = self.http.as_user("narrow", "a long password")
        for status, caller, name, body in [
            (400, self.http, "taken", {"partitions": 2}),
            (400, self.http, "none", {"partitions": 0}),
            (400, self.http, "many", {"partitions": 257}),
            (400, self.http, "ageless", {"partitions": 2, "max_age_seconds": 0}),
            (401, narrow, "denied", {"partitions": 2}),
        ]:
            with self.subTest(name):
                self.expect(status, caller.put(f"{STREAMS}/{name}", body))
                self.expect(404, self.http.get(f"/api/exchanges/%2F/{name}"))
                self.expect(404, self.http.get(f"/api/queues/%2F/{name}-0"))

    def test_an_import_keeps_the_order(self):
        self.create("saved", 11)
        before = json.loads(self.cluster.cli("stream", "list", "--json"))
        definitions = self.expect(200, self.http.get("/api/definitions/%2F"))
        self.expect(204, self.http.delete(f"{STREAMS}/saved"))
        self.assertLess(self.http.post("/api/definitions/%2F", definitions).status, 300)
        self.assertEqual(json.loads(self.cluster.cli("stream", "list", "--json")), before)

    def create(self, name, partitions):
        self.expect(204, self.http.put(f"{STREAMS}/{name}", {"partitions": partitions}))

"""Searching, exporting, removing and moving chosen messages, and pausing a queue."""

import json
from decimal import Decimal
from pathlib import Path

import pika
from harness import Http, eventually
from harness.queue_setup import QueueTest


class BadMessageTest(QueueTest):
    def post(self, queue, operation, status=200, **order):
        path = f"/api/bellwether/queues/%2F/{queue}/{operation}"
        return self.expect(status, self.http.post(path, order))

    def choose(self, queue, **conditions):
        found = self.post(queue, "search", **conditions)
        return {"basis": found["basis"], "offsets": [it["offset"] for it in found["items"]]}

    def cli(self, *arguments):
        return json.loads(self.cluster.cli(*arguments, "--json"))

    def channel(self, broker=1):
        parameters = pika.URLParameters(self.cluster.broker(broker).amqp_url)
        channel = self.enterContext(pika.BlockingConnection(parameters)).channel()
        channel.confirm_delivery()
        return channel

    def wait_for_audit(self, text):
        log = Path(self.cluster.broker(1).log)
        eventually(f"the audit log has {text}", lambda: text in log.read_text())


class OneBroker(BadMessageTest):
    def test_a_search_continues_to_the_end_that_its_first_page_saw(self):
        for kind in ("quorum", "stream"):
            self.declare(kind, queue_type=kind)
            self.cluster.cli("publish", "--queue", kind, "bad 1", *["m"] * 2100, "a bad 2", "m")
            pages = [self.post(kind, "search", body="bad", limit=1)]
            self.publish(kind, "bad 3", message_id="x", headers={"n": 3})
            while cursor := pages[-1]["next"]:
                pages.append(self.post(kind, "search", body="bad", limit=1, cursor=cursor))
            found = [it["body_text"] for page in pages for it in page["items"]]
            self.assertEqual(found, ["bad 1", "a bad 2"])
            self.assertEqual(sum(page["scanned"] for page in pages), 2103)
            for condition in ("--message-id=x", "--header=n=3"):
                last = self.cli("queue", "search", kind, condition, f"--key={kind}")
                self.assertEqual(last["body"], "bad 3")
            self.assertIn("no match", self.cluster.cli("queue", "search", kind, "--key=other"))
        self.post("stream", "remove", 400, basis=last["basis"], offsets=[last["offset"]])
        self.post("stream", "pause", 400)
        for order in ({"bdoy": "bad"}, {"limit": 0}, {"cursor": "7"}):
            self.post("quorum", "search", 400, **order)

    def test_a_saved_message_returns_unchanged_and_only_to_its_queue(self):
        channel = self.channel()
        for queue in ("saved", "sibling"):
            self.declare(queue)
            channel.queue_bind(queue, "amq.topic", "eu.#")
        headers = {"price": Decimal("1.5"), "raw": b"\xff", "big": 2**60 + 1, "list": [{"a": None}]}
        sent = pika.BasicProperties(
            message_id="17", headers=headers, priority=200, expiration="600000", user_id="guest"
        )
        channel.basic_publish("amq.topic", "eu.1", b"\xff\0\n", sent)
        lines = self.post("saved", "export", **self.choose("saved"))["lines"]
        file = self.cluster.path / "saved.jsonl"
        remove = ("queue", "remove", "saved", "--message-id=17", f"--save={file}")
        self.assertEqual(self.cli(*remove)["matched"], 1)
        self.assertEqual(self.cli(*remove, "--yes")["removed"], 1)
        self.assertEqual(file.read_text(), lines)
        self.cli("publish", "--queue=saved", f"--from-export={file}")
        self.assertIn("line 2", self.post("saved", "import", 400, lines=lines + "{")["reason"])
        self.assertEqual(self.post("saved", "import", lines=lines)["published"], 1)
        for queue, left in (("saved", 1), ("saved", 0), ("sibling", 0)):
            got, properties, body = channel.basic_get(queue, auto_ack=True)
            self.assertEqual((got.exchange, got.routing_key), ("amq.topic", "eu.1"))
            self.assertEqual((properties, body, got.message_count), (sent, b"\xff\0\n", left))

    def test_a_user_without_the_administrator_tag_imports_with_a_warning(self):
        self.declare("plain")
        self.cluster.add_user("clerk", "a long password", "management")
        self.http = self.http.as_user("clerk", "a long password")
        line = json.dumps({"format": 1, "exchange": "e", "routing_key": "k", "body": "a"})
        self.assertIn("administrator", self.post("plain", "import", lines=line)["warning"])
        self.assertEqual(self.bodies("plain"), ["a"])

    def test_only_chosen_ready_messages_leave_and_are_audited(self):
        self.declare("parked")
        self.declare("jobs", dead_letter_exchange="", dead_letter_routing_key="parked")
        self.publish("jobs", "bad held", "good", "bad", "odd")
        self.channel().basic_get("jobs")
        bad = self.choose("jobs", body="bad")
        for dry_run in (True, False):
            report = self.post("jobs", "remove", **bad, dry_run=dry_run)
            self.assertEqual(report, {"removed": 1, "skipped": 1, "dry_run": dry_run})
        self.assertEqual(self.cli("queue", "move", "jobs", "parked", "--dry-run")["matched"], 3)
        odd = self.choose("jobs", body="odd")
        self.post("jobs", "move", destination="parked", **odd)
        self.wait_for("parked", ["odd"])
        self.assertEqual(self.bodies("jobs"), ["bad held", "good"])
        self.wait_for_audit(f"jobs: 2 chosen, at offsets {bad['offsets'][0]},{bad['offsets'][1]}")
        self.wait_for_audit(f"jobs to parked: 1 chosen, at offsets {odd['offsets'][0]}")

    def test_a_choice_does_not_reach_a_new_queue_of_the_same_name(self):
        self.declare("target")
        self.declare("again")
        self.publish("again", "old")
        old = self.choose("again")
        self.cli("queue", "delete", "again")
        self.declare("again")
        self.publish("again", "new")
        for operation, more in (
            ("export", {}),
            ("remove", {}),
            ("move", {"destination": "target"}),
        ):
            refusal = self.post("again", operation, 400, **old, **more)
            self.assertIn("search it again", refusal["reason"])
        self.assertEqual(self.bodies("again"), ["new"])

    def test_a_pause_is_shown_and_restored(self):
        self.declare("paused")
        self.post("paused", "pause")
        file = str(self.cluster.path / "definitions.json")
        self.cli("backup", file)
        self.cli("queue", "delete", "paused")
        self.cli("restore", file)
        self.publish("paused", "a")
        self.assertIsNone(self.channel().basic_get("paused")[0])
        self.assertTrue(self.expect(200, self.http.get("/api/queues/%2F/paused"))["paused"])
        self.assertEqual(
            self.cli("cluster", "status")["paused"], [{"vhost": "/", "name": "paused"}]
        )
        self.assertIn(b"are paused: 1", self.http.get("/api/bellwether/issues").body)
        self.assertIn("queue resume paused", self.cluster.cli("queue", "explain", "paused"))
        metrics = Http(self.cluster.broker(1).metrics_url).get("/metrics").body.decode()
        self.assertRegex(metrics, r'bellwether_queue_paused\{.*"paused".*\} 1\n')


class Failover(BadMessageTest):
    brokers = 3

    def test_a_pause_and_a_choice_outlive_the_leader(self):
        leader = self.cli("queue", "declare", "jobs")["leader"]
        survivor = leader % 3 + 1
        self.http = self.cluster.broker(survivor).http
        self.post("jobs", "pause")
        channel = self.channel(survivor)
        received = []
        channel.basic_consume("jobs", lambda *delivery: received.append(delivery[3]))
        self.publish("jobs", "a", "bad", "b")
        bad = self.choose("jobs", body="bad")
        self.cluster.kill(leader)
        channel.basic_publish("", "jobs", b"c")
        # A leader that had delivered the message would skip it.
        self.assertEqual(self.post("jobs", "remove", **bad)["removed"], 1)
        self.post("jobs", "resume")
        eventually(
            "the consumer gets the others",
            lambda: channel.connection.process_data_events() or b"c" in received,
        )
        self.assertEqual(received, [b"a", b"b", b"c"])

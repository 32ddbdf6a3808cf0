"""The commands for scheduled messages, delayed exchanges and groups, and their backups."""

import json
import shlex
from datetime import datetime, timedelta, timezone

from harness import Cluster
from harness.schedule_setup import HOUR_MS, ScheduleTest


class ScheduledCommands(ScheduleTest):
    def run_json(self, command):
        return json.loads(self.cluster.cli(*shlex.split(command), "--json"))

    def test_publish_list_cancel_and_release(self):
        self.run_json("queue declare reminders")
        due = datetime.now(timezone(timedelta(hours=2))).replace(microsecond=0) + timedelta(days=1)
        self.run_json(f"publish --queue reminders --at {due.isoformat()} --message-id lease renew")
        self.run_json("publish --queue reminders --delay 2h --message-id call ring")
        self.run_json("publish --queue reminders --delay 1h water")
        listed = self.run_json("queue scheduled reminders")
        self.assertEqual((listed["queue"], listed["scheduled"]), ("reminders", 3))
        first, _, last = listed["messages"]
        self.assertEqual((first["preview"], first["message_id"]), ("water", None))
        self.assertEqual(last["message_id"], "lease")
        self.assert_due(last, due.timestamp() * 1000)
        self.assertEqual(self.run_json("queue cancel reminders --message-id call")["cancelled"], 1)
        released = self.run_json(f"queue release reminders --offset {first['offset']}")
        self.assertEqual(released, {"queue": "reminders", "released": 1})
        self.assertEqual(self.take_one("reminders")["payload"], "water")
        counted = self.run_json("queue scheduled reminders --limit 0")
        self.assertEqual((counted["scheduled"], counted["messages"]), (1, []))

    def test_a_delayed_exchange_is_declared_and_managed(self):
        kind = "x-delayed-message"
        declared = self.run_json(f"exchange declare later --kind {kind} --delayed-type fanout")
        self.assertEqual((declared["kind"], declared["delayed_type"]), (kind, "fanout"))
        for body in ["a", "b"]:
            self.delay("later", "", body)
        listed = self.run_json("exchange scheduled later")
        self.assertEqual([message["preview"] for message in listed["messages"]], ["a", "b"])
        self.assertEqual(self.run_json("exchange release later --message-id a")["released"], 1)
        cancelled = self.run_json("exchange cancel later --all")
        self.assertEqual(cancelled, {"exchange": "later", "cancelled": 1})
        with self.assertRaisesRegex(AssertionError, "no x-delayed-message exchange missing"):
            self.run_json("exchange scheduled missing")

    def test_a_grouped_queue_is_declared_and_described(self):
        for created in [True, False]:
            declared = self.run_json("queue declare orders --group-by header:customer")
            self.assertEqual(declared["created"], created)
            self.assertEqual(declared["group_by"], "header:customer")
        for customer in ["ann", "bob", "bob"]:
            self.publish("orders", "order", headers={"customer": customer})
        found = self.run_json("queue groups orders")
        self.assertEqual((found["groups"], found["retrying"]), (2, []))
        longest = [(group["key"], group["messages"]) for group in found["longest"]]
        self.assertEqual(longest, [("bob", 2), ("ann", 1)])


class ScheduledBackups(ScheduleTest):
    def move_to_new_cluster(self, queues):
        """Restores all definitions and the messages of `queues`, and points `http` there."""
        target = Cluster(1)
        self.addCleanup(target.close)
        definitions, data = target.path / "definitions.json", target.path / "messages.backup"
        self.cluster.cli("backup", str(definitions))
        self.cluster.cli("backup", "--data", str(data), *(f"--queue={name}" for name in queues))
        self.assertEqual(json.loads(definitions.read_text())["format"], 14)
        self.assertEqual(data.read_bytes()[:12], b"BELLDATA\0\0\0\3")
        # The second run must find the restored objects equal to those in the file.
        for _ in range(2):
            target.cli("restore", str(definitions))
        target.cli("restore", "--data", str(data))
        self.http = target.broker(1).http
        return target

    def test_queues_keep_their_due_times_and_groups(self):
        self.declare("reminders")
        self.schedule("reminders", "tomorrow", delay_ms=24 * HOUR_MS)
        self.schedule("reminders", "now")
        [before] = self.scheduled("queues", "reminders")["items"]
        self.declare("orders", group_by="routing-key")
        binding = {"routing_key": "#"}
        self.expect(201, self.http.post("/api/bindings/%2F/e/amq.topic/q/orders", binding))
        for customer in ["ann", "bob", "bob"]:
            self.expect(200, self.send("amq.topic", customer, "order"))
        self.declare_delayed("unused", "idle", "#")

        target = self.move_to_new_cluster(["reminders", "orders"])

        [after] = self.scheduled("queues", "reminders")["items"]
        self.assert_due(after, before["due_ms"])
        self.assertEqual(self.take_one("reminders")["payload"], "now")
        groups = json.loads(target.cli("queue", "groups", "orders", "--json"))["longest"]
        self.assertEqual({one["key"]: one["messages"] for one in groups}, {"bob": 2, "ann": 1})
        self.delay("unused", "any", "held")
        self.assertEqual(self.scheduled_ids("exchanges", "unused"), ["held"])

    def test_a_delay_queue_keeps_its_due_times_and_routing_keys(self):
        self.declare_delayed("later", "mail", "mail.*")
        self.delay("later", "mail.eu", "welcome")
        [before] = self.scheduled("exchanges", "later")["items"]

        target = self.move_to_new_cluster(["amq.bellwether.delayed.later"])

        [after] = self.scheduled("exchanges", "later")["items"]
        self.assert_due(after, before["due_ms"])
        target.cli("exchange", "release", "later", "--all")
        message = self.take_one("mail")
        self.assertEqual((message["exchange"], message["routing_key"]), ("later", "mail.eu"))

"""The HTTP routes for scheduled messages, delayed exchanges and groups."""

import time

import pika
from harness import eventually
from harness.schedule_setup import HOUR_MS, ScheduleTest, operations

PASSWORD = "a long password"


class ScheduledApi(ScheduleTest):
    def change(self, kind, name, verb, **selection):
        path = f"{operations(kind, name)}/scheduled/{verb}"
        return self.expect(200, self.http.post(path, selection))

    def test_messages_are_listed_by_due_time_in_pages(self):
        self.declare("paged")
        now_ms = int(time.time() * 1000)
        for body, hours in [("third", 3), ("first", 1), ("second", 2)]:
            self.schedule("paged", body, due_ms=now_ms + hours * HOUR_MS)
        page = self.scheduled("queues", "paged", "?limit=2")
        self.assertEqual(page["total"], 3)
        self.assertEqual([item["preview"] for item in page["items"]], ["first", "second"])
        self.assert_due(page["items"][0], now_ms + HOUR_MS)
        last = self.scheduled("queues", "paged", f"?limit=2&after={page['next']}")
        self.assertEqual([item["message_id"] for item in last["items"]], ["third"])
        self.assertIsNone(last["next"])
        self.assert_due(self.browse("paged")["items"][0], now_ms + 3 * HOUR_MS)

    def test_messages_that_are_not_due_are_counted_apart(self):
        self.declare("reminders")
        self.schedule("reminders", "later", delay_ms=HOUR_MS)
        self.schedule("reminders", "much later", delay_ms=2 * HOUR_MS)
        self.publish("reminders", "now")

        def counts():
            queue = self.http.get("/api/queues/%2F/reminders").json
            return [queue.get(key) for key in ["messages", "messages_ready", "messages_delayed"]]

        def totals():
            return self.http.get("/api/overview").json["queue_totals"]

        eventually("only the due message is ready", lambda: counts() == [1, 1, 2])
        eventually("the totals agree", lambda: totals().get("messages_delayed", 0) >= 2)

    def test_only_released_messages_are_delivered(self):
        self.declare("changed")
        for body in ["a", "b", "c", "d"]:
            self.schedule("changed", body, delay_ms=HOUR_MS)
        offset = self.scheduled("queues", "changed")["items"][2]["offset"]
        for verb, selection, answer in [
            ("cancel", {"message_id": "b"}, {"cancelled": 1}),
            ("cancel", {"message_id": "b"}, {"cancelled": 0}),
            ("cancel", {"offsets": []}, {"cancelled": 0}),
            ("release", {"offsets": [offset]}, {"released": 1}),
            ("cancel", {"all": True}, {"cancelled": 2}),
        ]:
            self.assertEqual(self.change("queues", "changed", verb, **selection), answer)
        self.assertEqual(self.take_one("changed")["payload"], "c")
        self.wait_for("changed", [])

    def test_a_delayed_exchange_routes_a_message_when_it_is_released(self):
        self.declare_delayed("later", "mail", "mail.*")
        self.delay("later", "mail.us", "second", 2 * HOUR_MS)
        self.delay("later", "mail.eu", "first")
        self.assertEqual(self.scheduled_ids("exchanges", "later"), ["first", "second"])
        path = "/api/exchanges/%2F/later"
        eventually("both are counted", lambda: self.http.get(path).json["messages_delayed"] == 2)
        self.assertEqual(self.http.get(path).json["type"], "x-delayed-message")
        self.assertEqual(self.bodies("mail"), [])
        self.change("exchanges", "later", "cancel", message_id="second")
        self.assertEqual(self.change("exchanges", "later", "release", all=True), {"released": 1})
        message = self.take_one("mail")
        self.assertEqual((message["payload"], message["routing_key"]), ("first", "mail.eu"))
        self.assertEqual(message["properties"]["headers"], {"x-delay": -HOUR_MS})

    def test_groups_are_listed_by_length_and_by_retry(self):
        retry = {"delayed_retry_type": "all", "delayed_retry_min": HOUR_MS}
        self.declare("orders", group_by="header:customer", queue_type="quorum", **retry)
        for customer in ["ann", "bob", "bob"]:
            self.publish("orders", "order", headers={"customer": customer})
        with pika.BlockingConnection(pika.URLParameters(self.cluster.broker(1).amqp_url)) as amqp:
            channel = amqp.channel()
            channel.basic_reject(channel.basic_get("orders")[0].delivery_tag, requeue=True)
        path = f"{operations('queues', 'orders')}/groups"
        eventually("a group is blocked", lambda: self.http.get(path).json["retrying_groups"] == 1)
        found = self.expect(200, self.http.get(f"{path}?limit=1"))
        self.assertEqual((found["group_by"], found["groups"]), ("header:customer", 2))
        self.assertEqual([(one["key"], one["messages"]) for one in found["longest"]], [("bob", 2)])
        self.assertEqual([one["key"] for one in found["retrying"]], ["ann"])
        self.assertGreater(found["retrying"][0]["retry_at_ms"], time.time() * 1000)

    def test_invalid_requests_change_nothing(self):
        self.declare("strict")
        self.schedule("strict", "kept", delay_ms=HOUR_MS)
        path, too_far = operations("queues", "strict"), 11 * 365 * 24 * HOUR_MS
        for fields in [{"delay_ms": 1, "due_ms": 1}, {"delay_ms": -1}, {"delay_ms": too_far}]:
            self.expect(400, self.send("amq.default", "strict", "refused", **fields))
        for selection in [{}, {"all": False}, {"all": True, "offsets": [0]}, {"id": "kept"}]:
            self.expect(400, self.http.post(f"{path}/scheduled/cancel", selection))
        for rest in ["scheduled?limit=101", "scheduled?after=soon", "groups"]:
            self.expect(400, self.http.get(f"{path}/{rest}"))
        for missing in [operations("queues", "missing"), operations("exchanges", "amq.topic")]:
            self.expect(404, self.http.get(f"{missing}/scheduled"))
            self.expect(404, self.http.post(f"{missing}/scheduled/release", {"all": True}))
        self.assertEqual(self.bodies("strict"), ["kept"])

    def test_every_route_needs_the_read_permission(self):
        self.declare("private", group_by="routing-key")
        self.schedule("private", "kept", delay_ms=HOUR_MS)
        self.cluster.add_user("outsider", PASSWORD, "management", pattern="public")
        outsider, path = self.http.as_user("outsider", PASSWORD), operations("queues", "private")
        for rest in ["scheduled", "groups"]:
            self.expect(401, outsider.get(f"{path}/{rest}"))
        for verb in ["cancel", "release"]:
            self.expect(401, outsider.post(f"{path}/scheduled/{verb}", {"all": True}))
        self.assertEqual(self.scheduled_ids("queues", "private"), ["kept"])

"""An operator's daily work in headless Chromium, behind a round-robin proxy."""

import json

import pika
from harness import Http, eventually
from harness.browser import ENTER, BrowserTest
from harness.queue_setup import QueueTest
from harness.round_robin import round_robin

POISON = '{"order":"<b>broken</b>","total":12345678901234567890}'

FAIL_EXPORTS = """
const original = window.fetch;
window.fetch = (url, options) => url.endsWith("/export") ? Promise.reject() : original(url, options);
"""


class DailyWork(BrowserTest, QueueTest):
    brokers = 2

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.proxy = cls.enterClassContext(round_robin([b.http_url for b in cls.cluster.brokers]))

    def log_in_through_the_proxy(self):
        self.http = Http(self.proxy)
        self.log_in()

    def queue(self, name):
        return self.expect(200, self.http.get(f"/api/queues/%2F/{name}"))

    def test_find_one_message_among_100000_save_it_remove_it_and_publish_it_again(self):
        def fill(numbers):
            lines = "".join(f"order {number}\n" for number in numbers)
            self.cluster.cli("publish", "--queue=orders", "--window=10000", stdin=lines)

        self.declare("orders")
        fill(range(90_000))
        self.publish("orders", POISON, message_id="poison-1", headers={"tenant": "acme"})
        fill(range(90_001, 100_000))
        self.log_in_through_the_proxy()
        self.visit("queues", "/", "orders", query="?tab=messages")
        self.browser.fill(body="broken" + ENTER)
        self.browser.see("[role=status]", "Found 1 message among 100,000.")

        self.browser.click(POISON, ".preview")
        self.browser.click("Save this message")
        self.browser.downloaded("orders.jsonl")
        file = self.browser.path / "downloads" / "orders.jsonl"

        self.browser.click("Remove this message")
        self.browser.see("strong", "1 ready message")
        self.browser.see("li", POISON)
        self.assertEqual(self.queue("orders")["messages"], 100_000)
        self.browser.submit()
        self.browser.see("[role=status]", "Found 0 messages among 99,999.")

        self.browser.click("Publish a saved file")
        self.browser.type("[name=file]", str(file))
        self.browser.submit()
        self.browser.see("[role=status]", "Found 1 message among 100,000.")
        self.browser.click(POISON, ".preview")
        self.browser.see("dd", "poison-1")
        self.browser.see("dd", "acme")

        self.declare("quarantine")
        self.browser.click("Select all", "label")
        self.browser.click("Move selected")
        self.browser.fill(destination="quarantine")
        self.browser.submit()
        self.wait_for("quarantine", [POISON])

    def test_the_copy_of_a_removal_leaves_out_the_messages_that_consumers_hold(self):
        def saved(name):
            lines = self.browser.downloaded(f"payouts.{name}.jsonl").splitlines()
            return [json.loads(line)["body"] for line in lines]

        self.declare("payouts")
        self.publish("payouts", "held", "removed")
        held = self.browse("payouts")["items"][0]["offset"]
        connection = pika.BlockingConnection(pika.URLParameters(self.cluster.broker(1).amqp_url))
        channel = connection.channel()
        self.log_in()
        self.visit("queues", "/", "payouts", query="?tab=messages")
        self.browser.click("Select all", "label")
        self.browser.click("Remove selected")
        self.browser.click("Save a copy first", "label")
        self.browser.click("Remove messages")
        self.assertEqual(saved("before-removal"), ["held", "removed"])
        self.assertEqual(self.bodies("payouts"), ["held", "removed"])
        channel.basic_get("payouts")
        self.browser.click("Remove saved messages")
        self.browser.see("p", f"Not removed, because they are held by a consumer or gone: #{held}.")
        self.browser.click("Save only the removed")
        self.assertEqual(saved("removed"), ["removed"])
        connection.close()
        self.wait_for("payouts", ["held"])

    def test_a_removal_with_a_copy_removes_nothing_if_the_copy_fails(self):
        self.declare("refunds")
        self.publish("refunds", "kept")
        self.log_in()
        self.visit("queues", "/", "refunds", query="?tab=messages")
        self.browser.click("Select all", "label")
        self.browser.click("Remove selected")
        self.browser.click("Save a copy first", "label")
        self.browser.run(FAIL_EXPORTS)
        self.browser.click("Remove messages")
        self.browser.see("[role=alert]", "did not answer")
        self.assertEqual(self.bodies("refunds"), ["kept"])

    def test_actions_reach_only_the_selected_queues(self):
        names = ["bulk.a", "bulk.b", "bulk.c"]
        for name in names:
            self.declare(name, queue_type="quorum")
            self.publish(name, "kept")
        policy = {"pattern": "^bulk", "definition": {"max-length": 9}}
        self.expect(201, self.http.put("/api/policies/%2F/short", policy))
        self.log_in()
        self.visit("queues", query="?q=bulk.")
        self.browser.see("td", "quorum")
        self.browser.see("td", "short")

        def apply(action):
            self.browser.click("", "[aria-label='Select all on this page']")
            self.browser.click("", "[aria-label='Select bulk.b']")
            self.browser.click(action)
            self.browser.submit()
            self.assertFalse(self.browser.has("input:checked"), "an action clears its ticks")

        apply("Pause")
        self.browser.see("tbody tr:first-child", "Paused")
        self.browser.see("tbody tr:last-child", "Paused")
        self.assertFalse(self.queue("bulk.b")["paused"])
        apply("Resume")
        apply("Purge")
        self.assertEqual([self.bodies(name) for name in names], [[], ["kept"], []])
        apply("Delete")
        self.browser.see(".card-foot", "1–1 of 1")

    def test_a_failure_on_one_queue_leaves_the_others_done(self):
        for name in ("empty", "full", "spare"):
            self.declare(name)
        self.publish("full", "kept")
        path = "/api/bellwether/queue-actions"
        queues = [{"vhost": "/", "name": name, "if_empty": True} for name in ("full", "empty")]
        self.expect(400, self.http.post(path, {"action": "purge", "queues": queues}))
        order = {"action": "delete", "queues": queues}
        self.cluster.add_user("watcher", "pencil", "monitoring", pattern="^$")
        for http, last in [
            (self.http.as_user("watcher", "pencil"), "not-done"),
            (self.http, "done"),
        ]:
            results = self.expect(200, http.post(path, order))
            self.assertEqual([one["outcome"] for one in results], ["not-done", last], results)
        purged = json.loads(self.cluster.cli("queue", "purge", "full", "spare", "--json"))
        self.assertEqual([one["purged"] for one in purged], [1, 0])
        with self.assertRaisesRegex(AssertionError, "failed for 1 of 2 queues"):
            self.cluster.cli("queue", "delete", "empty", "spare")
        eventually("it is deleted", lambda: self.http.get("/api/queues/%2F/spare").status == 404)

    def test_the_overview_names_an_exchange_that_drops_messages(self):
        self.expect(201, self.http.put("/api/exchanges/%2F/events", {"type": "direct"}))
        self.log_in()
        sent = 0

        def is_named():
            nonlocal sent
            self.cluster.cli("publish", "--exchange=events", "--count=10", "--rate=10", "--allow-unroutable")
            sent += 10
            return self.browser.has(".issue a", "events")

        eventually("the exchange needs attention", is_named)
        self.browser.see(".tile", f" {sent} in all")
        described = json.loads(self.cluster.cli("exchange", "describe", "events", "--json"))
        self.assertEqual((described["routed"], described["returned"]), (0, 0))
        self.assertGreater(described["dropped"], 0)

    def test_declare_a_deduplicating_queue_and_a_partitioned_stream(self):
        self.log_in()
        self.visit("queues")
        self.browser.click("New queue")
        self.browser.fill(name="payments")
        self.browser.type("[name=deduplicate-by]", "A header")
        self.browser.fill(cache__ttl="600000", deduplication__header="payment")
        self.browser.submit()
        self.publish("payments", "first", "again", headers={"payment": "7"})
        self.browser.see("dd", "10 min after the first message")
        self.browser.see(".facts", "Duplicates dropped\n1")

        self.visit("queues")
        self.browser.click("New partitioned stream")
        self.browser.fill(name="clicks", partitions="2")
        self.browser.submit()
        for partition in ("clicks-0", "clicks-1"):
            self.publish(partition, "a", "b")
            cursor = f"/api/bellwether/queues/%2F/{partition}/cursors/billing"
            self.expect(200, self.http.put(cursor, {"position": "first"}))
        self.browser.see("tr", "billing\t0\t4")
        self.browser.click("clicks-1")
        self.browser.see("h1", "clicks-1")
        self.browser.click("clicks", ".heading a")
        self.browser.see("h1", "partitioned stream")
        self.browser.click("Delete")
        self.browser.see("strong", "2 partitions")
        self.browser.submit()
        self.expect(404, self.http.get("/api/queues/%2F/clicks-0"))

"""The web UI's Move, Redrive and Drain dialogs say what they would cost, and what they left out."""

import pika
from harness import eventually
from harness.browser import BrowserTest
from harness.queue_setup import QueueTest


class MoveDialog(BrowserTest, QueueTest):
    def test_a_move_fills_a_capped_queue_and_displaces_only_if_asked(self):
        self.declare("parked")
        self.declare("capped", max_length=3)
        self.publish("parked", *"0123456789")
        self.publish("capped", "a", "b")
        self.log_in()
        self.visit("queues", "/", "parked")
        self.browser.click("Move")
        self.browser.fill(destination="capped")
        self.browser.click("", "[type=submit]")
        self.browser.see("[role=alert]", "Moved 1 message to capped. Then it stopped: queue capped is full")
        self.assertEqual((self.bodies("capped"), self.bodies("parked")), (["a", "b", "0"], [*"123456789"]))
        self.browser.click("drop its oldest messages", "label")
        self.browser.submit()
        self.wait_for("capped", [*"789"])

    def test_a_move_of_selected_messages_says_why_some_stayed(self):
        self.declare("picked")
        self.declare("aside")
        self.publish("picked", *"123456")
        self.log_in()
        self.visit("queues", "/", "picked", query="?tab=messages")
        self.browser.click("Select all", "label")
        self.browser.click("Move selected")
        self.browser.fill(destination="aside")
        with pika.BlockingConnection(pika.URLParameters(self.cluster.broker(1).amqp_url)) as connection:
            channel = connection.channel()
            for _ in range(2):
                channel.basic_get("picked")
            self.browser.click("", "[type=submit]")
            self.browser.see("[role=alert]", "Moved 4 messages to aside. Skipped 2 messages: held by a consumer")
        self.wait_for("aside", [*"3456"])


class DrainDialog(BrowserTest, QueueTest):
    brokers = 3

    def test_the_dialog_names_the_queues_that_a_stop_would_halt(self):
        def endangered():
            return self.expect(200, self.http.get("/api/bellwether/brokers/2/drain"))["queues"]

        self.declare("orders")
        eventually("every replica is in sync", lambda: endangered() == 0)
        self.log_in()
        self.browser.click("Cluster")
        self.browser.click("Drain", ".brokers .card:nth-child(2) button")
        self.browser.see("dialog p", "can be stopped")
        self.browser.click("Cancel")
        self.freeze(self.cluster.broker(3))
        eventually("broker 3 is missed", lambda: endangered() == 1)
        self.browser.click("Drain", ".brokers .card:nth-child(2) button")
        self.browser.see("dialog .notice", "1 queue (orders) below min-isr")
        self.assertFalse(self.browser.has("dialog p", "can be stopped"))

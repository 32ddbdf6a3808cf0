"""Scheduled messages, delayed exchanges and groups in the web UI."""

import time

from harness.browser import BrowserTest
from harness.schedule_setup import HOUR_MS, ScheduleTest

MARKUP = "<img src=x onerror=alert(1)>"


class WebUiScheduled(BrowserTest, ScheduleTest):
    def test_declare_schedule_cancel_and_release(self):
        self.log_in()
        self.declare_a_grouped_queue_and_schedule_a_message()
        self.browser.click("Groups", ".tabs a")
        self.see_markup_as_text()
        self.browser.click("Scheduled", ".tabs a")
        self.browser.see(".card-foot", "1 scheduled message")
        self.see_markup_as_text()
        self.browser.click("Release all")
        self.browser.see("p", "waits for a retry")
        self.browser.click("Cancel")
        self.browser.click("Release now")
        self.browser.submit()
        self.browser.see(".empty", "No scheduled messages")
        self.assertEqual(self.take_one("orders")["payload"], MARKUP)

        self.declare_a_delayed_exchange_and_schedule_a_message()
        self.delay("later", "", MARKUP)
        self.browser.click("Cancel by message id")
        self.browser.fill(message_id=MARKUP)
        self.browser.submit()
        self.assertEqual(self.scheduled_ids("exchanges", "later"), ["next year"])
        self.browser.click("Cancel", "td button")
        self.browser.submit()
        self.browser.see(".empty", "No scheduled messages")

    def declare_a_grouped_queue_and_schedule_a_message(self):
        self.visit("queues")
        self.browser.click("New queue")
        self.browser.type("[name=group_by]", "A header")
        self.browser.fill(name="orders", group_header="customer")
        self.browser.submit()
        self.browser.click("Publish")
        self.browser.click("Headers and properties")
        self.browser.click("Schedule for later")
        self.browser.fill(payload=MARKUP, headers=f"customer = {MARKUP}", delay="2")
        self.browser.type("[name=delay_unit]", "hours")
        before_ms = time.time() * 1000
        self.browser.submit()
        due_ms = self.scheduled("queues", "orders")["items"][0]["due_ms"]
        self.assertAlmostEqual(due_ms, before_ms + 2 * HOUR_MS, delta=60_000)

    def declare_a_delayed_exchange_and_schedule_a_message(self):
        self.visit("exchanges")
        self.browser.click("New exchange")
        self.browser.fill(name="later")
        self.browser.type("[name=type]", "x-delayed-message")
        self.browser.type("[name=delayed_type]", "fanout")
        self.browser.submit()
        self.browser.see("h1 .badge", "fanout")
        self.browser.click("Publish")
        self.browser.click("Headers and properties")
        self.browser.fill(message_id="next year")
        year = time.localtime().tm_year + 1
        # What must be typed into a date field depends on the locale.
        self.browser.run(f"document.querySelector('[name=due]').value = '{year}-06-15T09:30'")
        self.browser.submit()
        self.browser.see("td", f"15 Jun {year}, 09:")

    def see_markup_as_text(self):
        self.browser.see("td", MARKUP)
        self.assertFalse(self.browser.has("main img"))

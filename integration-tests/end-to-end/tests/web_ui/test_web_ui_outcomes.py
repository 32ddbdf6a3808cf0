"""The web UI does what a dialog says, and says what an action did or would break."""

import json

import pika
from harness import eventually
from harness.browser import ENTER, BrowserTest
from harness.mqtt_client import MqttClient
from harness.queue_setup import QueueTest

PASSWORD = "correct horse"
KEY = {"x-deduplication-header": "7"}
SAVED_KEY = {"headers": KEY, "headers_crc": 0}
EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}

DOUBLE_CLICK = """
const button = [...document.querySelectorAll("button")].find((one) => one.innerText === arguments[0]);
button.click();
button.click();
"""

TABLES_FIT = """
return [...document.querySelectorAll(".scroller")].every((one) => one.scrollWidth <= one.clientWidth);
"""


def line(body):
    return json.dumps({"format": 1, "exchange": "", "routing_key": "", "body": body})


class Outcomes(BrowserTest, QueueTest):
    def open_messages(self, queue):
        self.visit("queues", "/", queue, query="?tab=messages")
        self.browser.see("h1", queue)

    def choose_file(self, lines):
        file = self.browser.path / "saved.jsonl"
        file.write_text("".join(f"{text}\n" for text in lines))
        self.browser.click("Publish a saved file")
        self.browser.type("[name=file]", str(file))

    def saved(self, queue):
        """The lines of an export of all messages."""
        page = self.browse(queue)
        order = {"basis": page["basis"], "offsets": [one["offset"] for one in page["items"]]}
        path = f"/api/bellwether/queues/%2F/{queue}/export"
        return self.expect(200, self.http.post(path, order))["lines"].splitlines()

    def is_refused(self, text):
        """Submits the dialog, which must stay open with this error, and closes it."""
        self.browser.click("", "dialog [type=submit]")
        self.browser.see("[role=alert]", text)
        self.browser.click("Cancel")

    def test_a_form_saves_into_the_selected_virtual_host_or_is_refused(self):
        self.cluster.add_user("planner", PASSWORD, "policymaker", "monitoring")
        self.log_in("planner", PASSWORD)
        self.expect(201, self.http.put("/api/vhosts/staging"))

        def new_policy():
            self.browser.click("New policy")
            self.browser.fill(name="short", pattern="^nothing$", max__length="5")

        self.visit("policies", query="?vhost=staging")
        new_policy()
        self.is_refused("may not change policies")
        self.expect(201, self.http.put("/api/permissions/staging/planner", EVERYTHING))
        new_policy()
        self.browser.submit()
        policies = self.expect(200, self.http.get("/api/policies"))
        self.assertEqual([(one["vhost"], one["name"]) for one in policies], [("staging", "short")])

    def test_streams_hide_no_backlog_and_are_listed_on_every_page(self):
        self.declare("waiting")
        self.publish("waiting", "job")
        path = "/api/bellwether/partitioned-streams/%2F/clicks"
        self.expect(204, self.http.put(path, {"partitions": 21}))
        for number in range(21):
            self.publish(f"clicks-{number}", "a", "b")
        self.log_in()
        self.browser.see(".issue", "no consumer is attached")
        self.browser.see("td", "waiting")
        self.assertFalse(self.browser.has("td", "clicks"))

        self.visit("queues", query="?leader=9")
        self.browser.see(".empty", "No queues pass this filter")
        self.browser.see("td", "clicks")
        for kind, name in [("queues", "clicks-3"), ("exchanges", "clicks")]:
            self.visit(kind, "/", name)
            self.browser.see("h1", name)
            self.browser.click("Delete")
            self.browser.see(".notice", "breaks")
            self.browser.click("Cancel")

        cursor = "/api/bellwether/queues/%2F/clicks-0/cursors/billing"
        refusal = self.expect(400, self.http.put(cursor, {"position": "3"}))
        self.assertIn("beyond the end", refusal["reason"])
        self.assertEqual(self.expect(200, self.http.put(cursor, {"position": "2"})), {"offset": 2})
        self.expect(204, self.http.delete(path))

    def test_a_dropped_duplicate_is_not_reported_as_published(self):
        self.declare("payments", message_deduplication=True, cache_ttl=600_000)
        self.publish("payments", "first", headers=KEY)
        self.cluster.add_user("clerk", PASSWORD, "management")
        self.log_in("clerk", PASSWORD)
        self.open_messages("payments")
        self.browser.click("Publish")
        self.browser.click("Headers and properties")
        self.browser.fill(payload="again", headers='x-deduplication-header = "7"')
        self.is_refused("dropped as a duplicate")
        self.choose_file([json.dumps({**json.loads(line("saved")), "info": SAVED_KEY})])
        self.is_refused("Published 0 messages. The queue dropped 1 duplicate")
        self.assertEqual(self.bodies("payments"), ["first"])

        self.visit("queues")
        self.browser.click("New queue")
        self.browser.fill(name="payments")
        self.is_refused("already exists")

    def test_a_missing_dead_letter_exchange_and_its_losses_are_shown(self):
        self.declare("failed")
        self.log_in()
        self.visit("queues")
        self.browser.click("New queue")
        self.browser.click("Limits, dead letters")
        self.browser.fill(name="jobs", max__length="1", dead__letter__exchange="failed" + ENTER)
        self.browser.see(".notice", 'exchange "failed" does not exist')
        self.browser.click("Use it anyway")
        self.browser.see("h1", "jobs")
        self.publish("jobs", "displaced", "rejected")
        order = {"count": 1, "ackmode": "reject_requeue_false"}
        self.expect(200, self.http.post("/api/queues/%2F/jobs/get", order))
        self.browser.see(".notice", 'exchange "failed" does not exist')
        self.browser.see(".notice", "has dropped 1 dead letter")
        self.browser.see(".notice", "keeps 1 message")

        self.declare("mails", dead_letter_exchange="", dead_letter_routing_key="failed")
        self.visit("queues", "/", "failed")
        self.browser.see("h1", "failed")
        self.browser.click("Delete")
        self.browser.see(".notice", "failed is a dead-letter queue of mails.")

    def test_a_saved_dead_letter_regains_its_route_when_it_is_redriven(self):
        self.declare("parked")
        self.declare("orders", dead_letter_exchange="", dead_letter_routing_key="parked")
        binding = {"routing_key": "eu"}
        self.expect(201, self.http.post("/api/bindings/%2F/e/amq.direct/q/orders", binding))
        message = {**binding, "payload": "pears"}
        self.expect(200, self.http.post("/api/exchanges/%2F/amq.direct/publish", message))
        order = {"count": 1, "ackmode": "reject_requeue_false"}
        self.expect(200, self.http.post("/api/queues/%2F/orders/get", order))
        self.wait_for("parked", ["pears"])
        self.log_in()
        self.open_messages("parked")
        self.choose_file(self.saved("parked"))
        self.browser.submit()
        self.browser.see("details.message ~ details.message")
        self.browser.click("Select all", "label")
        self.browser.click("Redrive selected")
        self.browser.submit()
        self.wait_for("orders", ["pears", "pears"])
        routes = [(one["exchange"], one["routing_key"]) for one in self.browse("orders")["items"]]
        self.assertEqual(routes, [("amq.direct", "eu")] * 2)

    def test_a_file_with_a_broken_line_publishes_nothing(self):
        self.declare("restored")
        lines = ["", *(line(str(number)) for number in range(2, 1201))]
        self.log_in()
        self.open_messages("restored")
        self.choose_file([*lines[:1099], "{broken", *lines[1100:]])
        self.is_refused("Nothing was published: line 1100 is not")
        self.assertEqual(self.bodies("restored"), [])
        self.choose_file(lines)
        self.browser.submit()
        self.browser.see("#toasts", "Published 1,199 messages.")
        self.expect(204, self.http.delete("/api/queues/%2F/restored"))

    def test_a_file_that_overfills_its_queue_asks_first(self):
        self.declare("small", max_length=3)
        self.publish("small", "a", "b")
        self.log_in()
        self.open_messages("small")
        self.choose_file([line("c"), line("d")])
        self.browser.click("Publish messages")
        self.browser.see(".notice", "drop up to 1 message")
        self.assertEqual(self.bodies("small"), ["a", "b"])
        self.browser.click("Publish anyway")
        self.wait_for("small", ["b", "c", "d"])
        self.expect(204, self.http.delete("/api/queues/%2F/small"))

    def test_a_missing_dead_letter_queue_and_the_sources_of_an_exchange_are_named(self):
        self.expect(201, self.http.put("/api/exchanges/%2F/graveyard", {"type": "fanout"}))
        self.declare("mortal", dead_letter_exchange="graveyard")
        self.log_in()
        self.visit("queues")
        self.browser.click("New queue")
        self.browser.click("Limits, dead letters")
        self.browser.fill(name="misspelt", dead__letter__routing__key="fialed" + ENTER)
        self.browser.see(".notice", 'queue "fialed" does not exist')
        self.browser.click("Use it anyway")
        self.browser.see("h1", "misspelt")
        self.browser.see(".notice", 'queue "fialed" does not exist')
        self.visit("exchanges", "/", "graveyard")
        self.browser.see("h1", "graveyard")
        self.browser.click("Delete")
        self.browser.see(".notice", "dead-letter exchange of mortal.")

    def test_an_open_dialog_does_not_give_back_revoked_rights(self):
        self.cluster.add_user("demoted", PASSWORD, "monitoring")
        self.log_in()
        self.visit("users", query="?q=demoted")
        self.browser.click("Edit")
        self.expect(204, self.http.put("/api/users/demoted", {"tags": []}))
        self.is_refused("tags have changed")
        self.browser.click("Edit", "tr:has(code) button")
        self.expect(204, self.http.delete("/api/permissions/%2F/demoted"))
        self.is_refused("were revoked")
        self.expect(404, self.http.get("/api/permissions/%2F/demoted"))

    def test_the_routing_test_follows_the_bindings_of_other_exchanges(self):
        self.declare("audit")
        for name in ("front", "back"):
            self.expect(201, self.http.put(f"/api/exchanges/%2F/{name}", {"type": "fanout"}))
        for key, value in [("a ", 42), ("a", "42")]:
            binding = {"routing_key": key, "arguments": {"n": value}}
            self.expect(201, self.http.post("/api/bindings/%2F/e/front/e/back", binding))
        self.log_in()
        self.visit("exchanges", "/", "front")
        self.browser.see("td", "a␣")
        self.browser.see("td", 'n: "42"')
        self.browser.fill(key="any")
        self.browser.see(".notice", "It reaches no queue.")
        self.expect(201, self.http.post("/api/bindings/%2F/e/back/q/audit", {}))
        self.browser.see(".notice", "It reaches 1 queue")

    def test_an_open_dialog_does_not_act_on_what_has_replaced_its_object(self):
        def schedule(body):
            self.declare("reminders")
            message = {"routing_key": "reminders", "payload": body, "delay_ms": 3_600_000}
            self.expect(200, self.http.post("/api/exchanges/%2F/amq.default/publish", message))

        schedule("old")
        self.log_in()
        self.visit("queues", "/", "reminders", query="?tab=scheduled")
        self.browser.click("Cancel", "td button")
        self.expect(204, self.http.delete("/api/queues/%2F/reminders"))
        schedule("new")
        self.is_refused("deleted and declared again")
        self.open_messages("reminders")
        self.browser.see(".message .badge", "scheduled")
        self.visit("queues", query="?q=reminders")
        self.browser.see("th", "Delayed")

        self.cluster.add_user("leaver", PASSWORD, "monitoring")
        self.visit("users", query="?q=leaver")
        self.browser.click("Edit")
        self.expect(204, self.http.delete("/api/users/leaver"))
        self.is_refused("no user leaver")
        self.expect(404, self.http.get("/api/users/leaver"))

    def test_deleting_a_user_names_its_shovels(self):
        self.cluster.add_user("mover", PASSWORD)
        ends = {"src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://", "dest-queue": "b"}
        path = "/api/parameters/shovel/%2F/a-to-b"
        self.expect(201, self.http.put(path, {"value": ends, "owner": "mover"}))
        self.addCleanup(self.http.delete, path)
        self.log_in()
        self.visit("users", query="?q=mover")
        self.browser.click("Delete")
        self.browser.see(".notice", "that the user owns: a-to-b in /")

    def test_a_search_is_in_the_url_and_marks_held_messages(self):
        self.declare("parcels")
        self.publish("parcels", "held", headers={"zip": "01234"})
        self.publish("parcels", "other", headers={"zip": "99999"})
        url = pika.URLParameters(self.cluster.broker(1).amqp_url)
        self.enterContext(pika.BlockingConnection(url)).channel().basic_get("parcels")
        self.log_in()
        for text in ("01234", '"01234"'):
            self.open_messages("parcels")
            self.browser.see(".preview", "other")
            self.browser.fill(header=f"zip={text}{ENTER}")
            self.browser.see("[role=status]", "Found 1 message among 2.")
        self.browser.command("/refresh", {})
        self.browser.see("[role=status]", "Found 1 message among 2.")
        self.browser.see(".message .badge", "held by a consumer")
        self.browser.click("Select all", "label")
        self.browser.run(DOUBLE_CLICK, "Remove selected")
        self.browser.click("Cancel")
        eventually("no dialog is left", lambda: not self.browser.has("h2.dialog-title"))

    def test_ticks_stay_while_paging(self):
        queues = [{"vhost": "/", "name": f"many-{n:02}", "durable": True} for n in range(51)]
        self.assertLess(self.http.post("/api/definitions", {"queues": queues}).status, 300)
        self.log_in()
        self.visit("queues", query="?q=many-")
        self.browser.click("", "[aria-label='Select many-00']")
        self.browser.click("Next")
        self.browser.click("", "[aria-label='Select many-50']")
        self.browser.see(".card-head", "1 on other pages")
        self.browser.click("Delete")
        self.browser.submit()
        self.browser.see(".card-foot", "1–49 of 49")

    def test_sessions_are_searched_in_all_virtual_hosts_and_in_any_case(self):
        self.expect(201, self.http.put("/api/vhosts/plant"))
        url = self.cluster.broker(1).mqtt_url
        MqttClient(url, "Pump-1", persistent=True).close()
        MqttClient(url, "PUMP-2", persistent=True, login=("plant:guest", "guest")).close()
        self.log_in()
        self.visit("sessions", query="?q=pump")
        self.browser.see("td", "Pump-1")
        self.browser.see("td", "PUMP-2")

    def test_the_buttons_of_limits_and_links_fit_a_phone(self):
        ends = {"src-uri": "amqp://", "src-queue": "c", "dest-uri": "amqp://", "dest-queue": "d"}
        for path, body in [
            ("/api/vhost-limits/%2F/max-connections", {"value": 10_000}),
            ("/api/parameters/shovel/%2F/orders-to-west", {"value": ends}),
        ]:
            self.assertLess(self.http.put(path, body).status, 300)
            self.addCleanup(self.http.delete, path)
        self.log_in()
        screen = {"width": 375, "height": 700, "deviceScaleFactor": 1, "mobile": True}
        self.browser.devtools("Emulation.setDeviceMetricsOverride", **screen)
        self.addCleanup(self.browser.devtools, "Emulation.clearDeviceMetricsOverride")
        for page, row in [("limits", "max-connections"), ("links", "orders-to-west")]:
            self.visit(page)
            self.browser.see("td", row)
            self.assertTrue(self.browser.run(TABLES_FIT), page)

    def test_a_new_name_cannot_be_blank(self):
        for kind, body in [
            ("users", {"password": PASSWORD}),
            ("vhosts", {}),
            ("queues/%2F", {"durable": True}),
            ("exchanges/%2F", {"type": "direct"}),
        ]:
            refusal = self.expect(400, self.http.put(f"/api/{kind}/%20%20", body))
            self.assertIn("only of spaces", refusal["reason"])


class BuiltInGuest(BrowserTest):
    def test_editing_or_limiting_guest_keeps_its_password_and_permissions(self):
        self.log_in()
        self.visit("users")
        self.browser.click("Delete")
        self.browser.click("Delete user")
        self.browser.see("[role=alert]", "built into a development cluster")
        self.browser.click("Cancel")
        self.browser.click("Edit")
        self.browser.click("monitoring", "label")
        self.browser.click("Save user")
        # The session was the built-in guest's, and a stored user has replaced it.
        self.browser.see("h2", "Your session has ended")
        self.browser.fill(password="guest" + ENTER)
        self.browser.see("td .badge", "monitoring")
        self.expect(201, self.http.put("/api/queues/%2F/still-allowed", {"durable": True}))

        # Without the stored user, the built-in one is back.
        self.cluster.add_user("second", PASSWORD, "administrator")
        self.expect(204, self.http.as_user("second", PASSWORD).delete("/api/users/guest"))
        self.expect(204, self.http.put("/api/user-limits/guest/max-channels", {"value": 50}))
        limits = self.expect(200, self.http.get("/api/user-limits/guest"))
        self.assertEqual(limits[0]["value"], {"max-channels": 50})
        self.expect(204, self.http.delete("/api/queues/%2F/still-allowed"))

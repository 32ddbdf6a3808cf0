"""The web UI in headless Chromium, on one broker."""

import json
import re
import subprocess

import pika
from harness import binary, eventually, segment, stop
from harness.browser import ENTER, SELECT_ALL, BrowserTest
from harness.queue_setup import QueueTest

MARKUP = "<img src=x onerror=alert(1)>"
PASSWORD = "a long password"


class WebUi(BrowserTest, QueueTest):
    def channel(self, client_name):
        parameters = pika.URLParameters(self.cluster.broker(1).amqp_url)
        parameters.client_properties = {"connection_name": client_name}
        connection = pika.BlockingConnection(parameters)
        self.addCleanup(connection.close)
        return connection.channel()

    def see_a_rate(self, label, cause):
        """Repeats `cause` until the tile with this label shows a rate above zero."""
        tile = """return [...document.querySelectorAll(".tile")]
            .find((one) => one.firstChild.innerText === arguments[0])?.lastChild.innerText ?? "" """

        def is_shown():
            cause()
            return re.search(r"[1-9].*/s", self.browser.run(tile, label))

        eventually(f"{label} shows a rate", is_shown)

    def test_a_wrong_password_is_refused_and_logging_out_ends_the_session(self):
        self.browser.open(self.http.url)
        self.browser.fill(username="guest", password="wrong" + ENTER)
        self.browser.see("[role=alert]")
        self.browser.fill(password="guest" + ENTER)
        self.browser.click("", "[aria-label='Log out']")
        self.browser.see("button", "Log in")

    def test_a_native_queue_is_shown_as_one(self):
        self.cluster.cli("queue", "declare", "by-cli")
        self.addCleanup(self.cluster.cli, "queue", "delete", "by-cli")
        self.assertRegex(self.cluster.cli("queue", "describe", "by-cli"), r"type +native")
        self.log_in()
        self.browser.click("Queues")
        self.browser.see("td", "native")
        self.browser.click("by-cli")
        self.browser.see("dd", "native (classic")

    def test_find_a_queue_publish_and_browse(self):
        for name in ["invoices", "orders", "refunds"]:
            self.declare(name)
        self.log_in()
        self.browser.click("Queues")
        self.browser.see("td", "invoices")
        self.browser.press("/ORDER")
        self.browser.see(".card-foot", "1–1 of 1")
        self.browser.click("orders")
        self.browser.click("Publish")
        self.browser.fill(payload='{"id":12345678901234567890}')
        self.browser.submit()
        self.browser.click("Messages")
        self.browser.click("12345678901234567890", "summary")
        self.browser.see("pre", '"id": 12345678901234567890')
        self.browser.see("dd", "application/json")
        self.assertEqual(self.bodies("orders"), ['{"id":12345678901234567890}'])

    def test_redrive_one_dead_letter_then_the_rest_and_move_them_back(self):
        self.declare("dead")
        self.dead_letter("jobs", "dead", "first", "second", "third")
        self.log_in()
        self.visit("queues", "/", "dead", query="?tab=messages")
        self.browser.click("second", "summary")
        self.browser.see("dd", '"time": "')
        self.browser.see("dd", '"last-time": "')
        self.browser.click("Redrive this message")
        self.browser.submit()
        self.wait_for("jobs", ["second"])
        self.browser.click("Redrive")
        self.browser.submit()
        self.wait_for("jobs", ["second", "first", "third"])
        self.visit("queues", "/", "jobs", query="?tab=messages")
        self.browser.see("h1", "jobs")
        self.browser.click("Move")
        self.browser.fill(destination="dead")
        self.browser.submit()
        self.browser.see("#toasts", "Moved 3 messages to dead.")
        self.wait_for("dead", ["second", "first", "third"])
        self.browser.click("Refresh")
        self.browser.see(".empty", "This queue is empty")

    def test_purging_asks_first_and_enter_cancels(self):
        self.declare("full")
        self.publish("full", "a", "b")
        self.log_in()
        self.visit("queues", "/", "full")
        self.browser.click("Purge")
        self.browser.see("strong", "2 ready messages")
        self.browser.press(ENTER)
        self.browser.click("Purge", "main button")
        self.assertEqual(self.bodies("full"), ["a", "b"])
        self.browser.submit()
        self.wait_for("full", [])

    def test_markup_stays_text_on_every_page(self):
        name = segment(MARKUP)
        self.declare(MARKUP)
        self.publish(MARKUP, MARKUP, headers={MARKUP: MARKUP}, message_id=MARKUP)
        self.expect(201, self.http.put(f"/api/exchanges/%2F/{name}", {"type": "topic"}))
        binding = {"routing_key": MARKUP}
        self.expect(201, self.http.post(f"/api/bindings/%2F/e/{name}/q/{name}", binding))
        policy = {"pattern": MARKUP, "definition": {"max-length": 9}}
        self.expect(201, self.http.put(f"/api/policies/%2F/{name}", policy))
        self.expect(201, self.http.put(f"/api/users/{name}", {"password": PASSWORD, "tags": ""}))
        self.expect(201, self.http.put(f"/api/vhosts/{name}", {"description": MARKUP}))
        self.log_in()

        def check(selector):
            self.browser.see(selector, MARKUP)
            images = "return [...document.images].map((image) => image.getAttribute('src'))"
            self.assertEqual(self.browser.run(images), ["icon.svg"])

        check("main a")
        for section in ["Queues", "Exchanges", "Policies", "Users", "Virtual hosts"]:
            self.browser.click(section, ".menu a")
            self.browser.see("h1", section)
            check("td")
        self.visit("exchanges", "/", MARKUP)
        self.browser.fill(key=MARKUP)
        check(".notice a")
        self.visit("queues", "/", MARKUP)
        for tab, selector in [("Bindings", "td"), ("Replicas", ".notice"), ("Messages", "summary")]:
            self.browser.click(tab, ".tabs a")
            check(selector)
        self.browser.click(MARKUP, "summary")
        check("dt")
        self.browser.click("Delete")
        check("h2")
        self.browser.submit()
        check("#toasts")

    def test_awkward_names_can_be_declared_opened_and_deleted(self):
        self.log_in()
        for name in ["a/b %2F#?c=d&e+f", "..", ".", "safe\u202etxt.exe"]:
            shown = name.replace("\u202e", "\\u202E")
            self.visit("queues")
            self.browser.click("New queue")
            self.browser.fill(name=name)
            self.browser.submit()
            self.browser.see("h1", shown)
            listed = json.loads(self.http.get("/api/queues").body)
            self.assertIn(name, [queue["name"] for queue in listed])
            self.browser.command("/refresh", {})
            self.browser.click("Delete")
            self.browser.see("h2", f"Delete queue {shown}?")
            self.browser.submit()
            self.expect(404, self.http.get(f"/api/queues/%2F/{segment(name)}"))

    def test_the_delete_dialog_names_kept_messages_and_deletes_them(self):
        self.declare("keeping", dead_letter_exchange="none")
        self.publish("keeping", "first", "second")
        order = {"count": 2, "ackmode": "reject_requeue_false", "encoding": "auto"}
        path = "/api/queues/%2F/keeping"
        self.expect(200, self.http.post(f"{path}/get", order))
        eventually("both are kept", lambda: self.http.get(path).json.get("kept", {}).get("messages") == 2)
        self.log_in()
        self.visit("queues", "/", "keeping")
        self.browser.click("Delete")
        self.browser.see("dialog p", "0 messages and 2 kept messages")
        self.browser.submit()
        self.expect(404, self.http.get(path))

    def test_the_delete_dialog_names_results_without_a_target_and_deletes_them(self):
        self.declare("source")
        self.declare("target", max_length=1, overflow="reject-publish")
        self.publish("source", "job")
        forward = "--exec=seq 3", "--to-queue=target"
        self.cluster.cli("consume", "source", "--count=1", *forward)
        path = "/api/queues/%2F/source"
        eventually("two results wait", lambda: self.http.get(path).json.get("step_messages") == 2)
        self.expect(204, self.http.delete("/api/queues/%2F/target"))
        eventually("they have no target", lambda: self.http.get(path).json["messages_dlx"] == 2)
        self.log_in()
        self.visit("queues", "/", "source")
        self.browser.click("Delete")
        self.browser.see("dialog .notice", "also deletes 2 messages")
        self.browser.submit()
        self.expect(404, self.http.get(path))

    def test_bind_a_queue_and_see_where_a_key_goes(self):
        self.declare("audit")
        self.log_in()
        self.visit("exchanges")
        self.browser.click("New exchange")
        self.browser.fill(name="events")
        self.browser.type("[name=type]", "topic")
        self.browser.submit()
        self.browser.click("Add binding")
        self.browser.fill(destination="audit", routing_key="order.#")
        self.browser.submit()
        self.browser.fill(key="order.paid")
        self.browser.see(".diagram-row.matched", "audit")
        self.browser.click("Unbind")
        self.browser.submit()
        self.browser.see(".notice", "It reaches no queue")

    def test_a_user_created_in_the_ui_sees_only_what_it_may_use(self):
        self.declare("reports")
        self.log_in()
        self.visit("users")
        self.browser.click("New user")
        self.browser.fill(name="reader", password=PASSWORD)
        self.browser.click("management", "label")
        self.browser.submit()
        self.browser.see("td", "reader")
        self.browser.click("Grant permissions")
        self.browser.type("[name=user]", "reader")
        self.browser.fill(configure="^$", write="^$", read="^reports$")
        self.browser.submit()
        self.browser.click("", "[aria-label='Log out']")
        self.browser.see("button", "Log in")
        self.log_in("reader", PASSWORD)
        texts = "return [...document.querySelectorAll(arguments[0])].map((one) => one.innerText)"
        menu = self.browser.run(texts, ".menu a")
        self.assertEqual(menu, ["Overview", "Queues", "Exchanges", "Connections"])
        self.visit("queues", "/", "reports")
        self.browser.see("h1", "reports")
        self.assertEqual(self.browser.run(texts, ".heading button"), ["Purge"])
        self.visit("users")
        self.browser.see(".empty", "You may not see this page")

    def test_a_long_list_is_paged_and_searched_by_the_server(self):
        self.declare("bound")
        keys = [f"key-{number:02}" for number in range(60)]
        for key in keys:
            path = "/api/bindings/%2F/e/amq.direct/q/bound"
            self.expect(201, self.http.post(path, {"routing_key": key}))
        self.log_in()
        self.visit("exchanges", "/", "amq.direct")
        self.browser.click("Next")
        self.browser.see(".card-foot", "51–60 of 60")
        self.browser.type("[type=search]", "key-07")
        self.browser.see(".card-foot", "1–1 of 1")
        self.browser.see("td", "key-07")

    def test_create_switch_to_and_delete_a_virtual_host(self):
        self.declare("elsewhere")
        self.log_in()
        self.visit("vhosts", query="?q=staging")
        self.browser.click("New virtual host")
        self.browser.fill(name="staging")
        self.browser.submit()
        self.browser.see("td", "staging")
        self.browser.click("Queues")
        self.browser.see("td", "elsewhere")
        self.browser.type(".switcher select", "staging")
        self.browser.see(".empty", "No queues yet")
        self.visit("vhosts", query="?q=staging")
        self.browser.click("Delete")
        self.browser.fill(name="stage" + ENTER)
        self.browser.see("[role=alert]", "That is not the name")
        self.browser.fill(name="staging")
        self.browser.submit()
        self.expect(404, self.http.get("/api/vhosts/staging"))

    def test_follow_a_consumer_to_its_connection_and_close_it(self):
        queue = f"consumed {MARKUP}"
        self.declare(queue)
        address = self.cluster.broker(1).address
        command = [binary(), "consume", queue, "--follow", "--connect", address]
        self.addCleanup(stop, subprocess.Popen(command, stderr=subprocess.DEVNULL, text=True))
        [consumer] = eventually("it consumes", lambda: self.http.get("/api/consumers").json)
        connection = consumer["channel_details"]["connection_name"]
        self.log_in()
        self.visit("queues", "/", queue)
        self.browser.see("td", connection)
        self.browser.click(consumer["channel_details"]["user_provided_name"], "td a")
        self.browser.see("dt", "Delivery rate")
        self.browser.see("td a", queue)
        self.browser.click("Close connection")
        self.browser.see("strong", "1 consumer")
        self.browser.submit()
        path = f"/api/connections/{segment(connection)}"
        eventually("it is closed", lambda: self.http.get(path).status == 404)

    def test_an_edited_policy_keeps_its_other_keys(self):
        self.declare("x")
        definition = {"max-length": 5, "dead-letter-exchange": "", "dead-letter-routing-key": "x"}
        policy = {"pattern": "^limited", "apply-to": "queues", "definition": definition}
        self.expect(201, self.http.put("/api/policies/%2F/limits", policy))
        self.log_in()
        self.visit("policies", query="?q=limits")
        self.browser.click("Edit")
        self.browser.fill(max__length="7", delivery__limit="-1")
        self.browser.submit()
        saved = self.expect(200, self.http.get("/api/policies/%2F/limits"))
        self.assertEqual(saved["definition"], {**definition, "max-length": 7, "delivery-limit": -1})
        self.assertEqual(saved["pattern"], "^limited")

    def test_set_and_remove_a_limit_and_an_operator_policy(self):
        self.log_in()
        self.visit("limits")
        self.browser.click("Limit a virtual host")
        self.browser.fill(value="900")
        self.browser.submit()
        self.browser.see("td", "max-connections")
        [saved] = self.http.get("/api/vhost-limits").json
        self.assertEqual(saved["value"], {"max-connections": 900})
        self.browser.click("Limit a virtual host")
        self.browser.fill(value="800" + ENTER)
        self.browser.see(".notice", "already set to 900")
        self.assertEqual(self.http.get("/api/vhost-limits").json, [saved])
        self.browser.click("Replace limit")
        self.browser.see("td", "800")
        self.browser.click("Remove")
        self.browser.submit()
        self.browser.see(".empty", "No limits")
        self.browser.click("New operator policy")
        self.browser.fill(name="cap", pattern="^capped", max__length="7")
        self.browser.submit()
        [saved] = self.http.get("/api/operator-policies").json
        self.assertEqual(saved["definition"], {"max-length": 7})
        self.browser.click("Delete")
        self.browser.submit()
        self.browser.see(".empty", "No operator policies")

    def test_a_policy_that_displaces_another_is_saved_only_after_a_confirmation(self):
        self.declare("contested")
        old = {"pattern": "^contested$", "apply-to": "queues", "definition": {"max-length": 5}}
        self.log_in()
        for page, noun, route in [
            ("policies", "policy", "policies"),
            ("limits", "operator policy", "operator-policies"),
        ]:
            path = f"/api/{route}/%2F"
            self.expect(201, self.http.put(f"{path}/old-{page}", old))
            self.addCleanup(self.http.delete, f"{path}/old-{page}")
            self.addCleanup(self.http.delete, f"{path}/new")
            self.visit(page)
            self.browser.click(f"New {noun}")
            self.browser.fill(name="new", pattern="^contested$", priority="9")
            self.browser.fill(message__ttl="60000" + ENTER)
            self.browser.see(".notice.warning", f"old-{page}")
            self.browser.click("Cancel")
            self.browser.see("button", f"Save {noun}")
            self.expect(404, self.http.get(f"{path}/new"))
            self.browser.click(f"Save {noun}")
            self.browser.click("Save anyway")
            self.browser.see("#toasts", f"Saved {noun} new.")
            self.expect(200, self.http.get(f"{path}/new"))

    def test_a_form_for_a_new_object_does_not_replace_an_existing_one(self):
        self.cluster.add_user("taken", PASSWORD, pattern=None)
        self.log_in()
        for page, action, values in [
            ("users", "New user", {"name": "taken", "password": PASSWORD}),
            ("vhosts", "New virtual host", {"name": "/"}),
        ]:
            self.visit(page)
            self.browser.click(action)
            self.browser.fill(**values)
            with self.assertRaisesRegex(AssertionError, "already exists"):
                self.browser.submit()
            self.browser.click("Cancel")

    def test_lists_filter_by_regular_expression_and_explain_an_invalid_one(self):
        for name in ["rx.1", "rx.22", "rx(3"]:
            self.declare(name)
            self.cluster.add_user(name, PASSWORD, pattern=None)
        self.log_in()
        # The server filters the queues, and the browser filters the users.
        for page in ["queues", "users"]:
            self.visit(page, query="?q=rx(")
            self.browser.see("h1", page.title())
            self.browser.see(".card-foot", "1–1 of 1")
            self.browser.click("Regex", "label")
            self.browser.see(".empty", "Not a valid regular expression")
            self.browser.see(".empty p", "group.")
            self.assertFalse(self.browser.has("[role=alert]"))
            self.browser.type("[type=search]", SELECT_ALL + r"^RX\.\d+$")
            self.browser.see(".card-foot", "1–2 of 2")

    def test_a_queue_shows_its_publishers_redeliveries_and_delivery_limit(self):
        self.declare("limit.three", queue_type="quorum", delivery_limit=3)
        self.declare("limit.off", queue_type="quorum", delivery_limit=-1)
        self.declare("limit.none")
        channel = self.channel("checkout")
        channel.confirm_delivery()
        channel.basic_publish("", "limit.off", b"again")
        self.log_in()
        for queue, limit in [("three", "3"), ("none", "None"), ("off", "Unlimited")]:
            self.visit("queues", "/", f"limit.{queue}")
            self.browser.see(".facts", f"Delivery limit\n{limit}")
            self.assertFalse(self.browser.has(".facts", "x-queue-type"))
            self.assertEqual(self.browser.has(".empty", "No publishers"), queue != "off")
        self.browser.see("td a", "checkout")

        def redeliver():
            if method := channel.basic_get("limit.off")[0]:
                channel.basic_reject(method.delivery_tag)

        self.see_a_rate("Redelivered", redeliver)

    def test_a_partitioned_stream_shows_its_rates_and_the_active_reader_of_each_partition(self):
        path = "/api/bellwether/partitioned-streams/%2F/views"
        self.expect(204, self.http.put(path, {"partitions": 2}))
        for reader in ["reader-a", "reader-b"]:
            channel = self.channel(reader)
            channel.basic_qos(prefetch_count=1000)
            for partition in ["views-0", "views-1"]:
                channel.basic_consume(partition, lambda *_: None, arguments={"x-stream-cursor": "g"})
        self.log_in()
        self.visit("queues", "/", "views", "partitions")
        readers = "return [...document.querySelectorAll('.client a')].map((one) => one.innerText)"
        eventually(
            "each partition has one reader",
            lambda: sorted(self.browser.run(readers)) == ["reader-a", "reader-b"],
        )
        for label in ["Publish", "Deliver"]:
            self.see_a_rate(label, lambda: self.publish("views-0", "seen"))

    def test_a_long_client_name_widens_no_column_and_no_row(self):
        self.declare("named")
        long_name = "billing-worker-" * 16
        channel = self.channel(long_name)
        channel.basic_consume("named", lambda *_: None)
        self.log_in()
        fits = """return [...document.querySelectorAll(".scroller:has(.client)")].every((one) =>
            one.scrollWidth <= one.clientWidth && one.querySelector("td").offsetHeight < 80)"""
        for title, path in [("Connections", ["connections"]), ("named", ["queues", "/", "named"])]:
            self.visit(*path)
            self.browser.see("h1", title)
            self.browser.see(f"td a[title={long_name}]")
            self.assertTrue(self.browser.run(fits), path)

    def test_an_import_is_previewed_and_can_be_exported(self):
        file = self.browser.path / "definitions.json"
        queue = {"name": "imported", "vhost": "/", "durable": True, "auto_delete": False}
        file.write_text(json.dumps({"queues": [queue]}))
        self.log_in()
        self.visit("definitions")
        self.browser.type("[name=file]", str(file))
        self.browser.click("Preview import")
        self.browser.see("td", "imported")
        self.expect(404, self.http.get("/api/queues/%2F/imported"))
        self.browser.click("Import", ".notice button")
        self.browser.submit()
        self.expect(200, self.http.get("/api/queues/%2F/imported"))
        self.browser.click("Download")
        [export] = eventually("a download", lambda: list(self.browser.path.glob("down*/*.json")))
        exported = json.loads(eventually("its content", export.read_text))
        self.assertIn("imported", [queue["name"] for queue in exported["queues"]])

    def test_a_refresh_that_reorders_rows_keeps_focus_and_selection(self):
        self.declare("rank.a")
        self.declare("rank.b")
        self.publish("rank.a", "1")
        self.log_in()
        self.visit("queues", query="?q=rank.&sort=messages_ready&order=desc")
        self.browser.see("tr:last-child a", "rank.b")
        self.browser.run(
            "const link = document.querySelector('tr:last-child td a');"
            "link.focus(); getSelection().selectAllChildren(link)"
        )
        self.publish("rank.b", "1", "2")
        self.browser.see("tbody tr:first-child a", "rank.b")
        state = "return [document.activeElement.innerText, getSelection().toString()]"
        self.assertEqual(self.browser.run(state), ["rank.b", "rank.b"])

    def test_an_expired_session_keeps_a_half_filled_form(self):
        self.log_in()
        self.visit("queues")
        self.browser.click("New queue")
        self.browser.fill(name="half-filled")
        self.browser.devtools("Network.clearBrowserCookies")
        self.browser.see("h2", "Your session has ended")
        self.browser.fill(password="guest")
        self.browser.submit()
        self.browser.submit()
        self.browser.see("h1", "half-filled")

"""A queue's options change in place, and applications of the earlier release keep declaring it."""

import json
import subprocess

import pika
from harness import TIMEOUT_SECONDS, binary, eventually
from harness.browser import BrowserTest
from harness.queue_setup import QueueTest


class UpdateTest(QueueTest):
    def run_command(self, line, code=0):
        command = [binary(), *line.split(), "--connect", self.cluster.broker(1).address]
        done = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        self.assertEqual(done.returncode, code, f"{line}: {done.stdout}{done.stderr}")
        return done.stdout + done.stderr

    def options(self, queue, vhost="%2F"):
        return self.expect(200, self.http.get(f"/api/bellwether/queues/{vhost}/{queue}/options"))["options"]

    def update(self, queue, options, status=200, http=None, **flags):
        path = f"/api/bellwether/queues/%2F/{queue}/options"
        return self.expect(status, (http or self.http).post(path, {"options": options, **flags}))

    def channel(self, broker=1):
        connection = pika.BlockingConnection(pika.URLParameters(self.cluster.broker(broker).amqp_url))
        self.addCleanup(connection.close)
        return connection.channel()


class Updates(UpdateTest):
    brokers = 3

    def test_a_native_redeclare_may_state_the_original_previous_or_current_value(self):
        for queue, flags in (("plain", ""), ("grouped", "--group-by routing-key")):
            declare = f"queue declare {queue} {flags} --delivery-limit"
            self.run_command(f"{declare} 3")
            for limit in (10, 20, 30, 30):
                self.run_command(f"queue update {queue} --delivery-limit {limit} --retry-delay 5s")
            for limit, code in ((3, 0), (10, 1), (20, 0), (30, 0)):
                self.run_command(f"{declare} {limit}", code)
            self.run_command(f"{declare} 3 --max-length 9", 1)
            described = json.loads(self.cluster.cli("queue", "describe", queue, "--json"))
            self.assertEqual((described["delivery_limit"], described["retries"]["first_ms"]), (30, 5000))

    def test_commands_report_delays_that_they_remove_or_that_have_no_effect(self):
        said = self.run_command("queue declare linear --option delayed-retry-min=1000")
        self.assertIn("delayed-retry-min has no effect", said)
        self.assertNotIn("no effect", self.run_command("queue update linear --option delayed-retry-type=all"))
        self.assertIn("delayed-retry-min: 1000 -> none", self.run_command("queue update linear --unset retry-delay"))

    def test_a_redeclare_may_state_a_retry_delay_that_was_shortened(self):
        self.run_command("queue declare shortened --retry-delay 1h")
        printed = self.cluster.cli("queue", "update", "shortened", "--retry-delay", "30s")
        self.assertIn("-> 30s, then 2 times as long each time, 10m at most", printed)
        self.run_command("queue declare shortened --retry-delay 30s")

    def test_a_new_dead_letter_route_and_limit_apply_to_an_amqp_queue(self):
        self.declare("dead")
        self.declare("jobs")
        self.publish("jobs", "poison")
        route = {"dead-letter-exchange": "", "dead-letter-routing-key": "dead", "delivery-limit": 1}
        self.update("jobs", route)
        channel = self.channel(broker=3)
        for arguments in ({}, {f"x-{key}": value for key, value in route.items()}):
            channel.queue_declare("jobs", durable=True, arguments=arguments)
            self.expect(204, self.http.put("/api/queues/%2F/jobs", {"durable": True, "arguments": arguments}))
        for _ in range(2):
            method = eventually("a delivery", lambda: channel.basic_get("jobs")[0])
            channel.basic_reject(method.delivery_tag, requeue=True)
        self.wait_for("dead", ["poison"])
        with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "received '7' but current is '1'"):
            channel.queue_declare("jobs", durable=True, arguments={"x-delivery-limit": 7})

    def test_grouped_queues_keep_expired_messages_until_a_policys_exchange_has_a_route(self):
        self.run_command("queue declare late-new --group-by routing-key --message-ttl 1ms")
        arguments = {"x-queue-type": "quorum", "x-group-by": "routing-key", "x-message-ttl": 1}
        self.channel().queue_declare("late-stored", durable=True, arguments=arguments)
        self.run_command("queue update late-stored --dead-letter-strategy at-least-once")
        self.run_command("queue declare late-stored --group-by routing-key --message-ttl 1ms")
        self.run_command("policy set late late-.* --dead-letter-exchange= --dead-letter-routing-key=late --yes")
        for queue in ("late-new", "late-stored"):
            path = f"/api/queues/%2F/{queue}"
            eventually("the policy", lambda it=path: self.http.get(it).json.get("policy") == "late")
            self.publish(queue, queue)
            eventually("a pending dead letter", lambda it=path: self.http.get(it).json.get("messages_dlx") == 1)
        self.declare("late")
        eventually("both arrive", lambda: sorted(self.bodies("late")) == ["late-new", "late-stored"])

    def test_a_lower_limit_needs_consent_and_counts_the_backlog(self):
        self.declare("long")
        self.publish("long", *"012345")
        self.assertEqual(self.update("long", {"max-length": 4}, dry_run=True)["destroyed_messages"], 2)
        self.update("long", {"max-length": 4}, status=400)
        self.assertIn("--yes", self.run_command("queue update long --max-length 4", code=2))
        self.assertEqual((self.options("long"), len(self.bodies("long"))), ({}, 6))
        self.run_command("queue update long --max-length 4 --yes")
        self.wait_for("long", [*"2345"])
        self.update("long", {"max-length": None, "max-length-bytes": 2}, force=True)
        self.wait_for("long", [*"45"])

    def test_stored_messages_keep_their_ttl_and_a_policy_caps_the_update(self):
        self.declare("ageing")
        self.publish("ageing", "old")
        self.run_command("policy set short ageing --message-ttl 50ms")
        self.update("ageing", {"message-ttl": 3_600_000})
        self.publish("ageing", "new")
        self.wait_for("ageing", ["old"])

    def test_the_deduplication_window_changes(self):
        declare = "queue declare once --deduplicate-by header --cache-ttl"
        self.run_command(f"{declare} 1m")
        self.run_command("queue update once --cache-ttl 1h")
        for window, code in (("1m", 0), ("1h", 0), ("2h", 1)):
            self.run_command(f"{declare} {window}", code)
        queue = self.expect(200, self.http.get("/api/queues/%2F/once"))
        self.assertEqual(queue["effective_options"]["cache-ttl"], 3_600_000)

    def test_an_update_needs_the_permissions_of_a_declaration(self):
        self.declare("mine")
        self.cluster.add_user("owner", "a-long-password", "management", pattern="mine")
        self.cluster.add_user("reader", "a-long-password", "management", pattern=None)
        self.cluster.cli("user", "permit", "reader", "--read=.*")
        owner, reader = (self.http.as_user(name, "a-long-password") for name in ("owner", "reader"))
        self.update("mine", {"max-length": 9}, http=owner)
        self.update("mine", {"delivery-limit": 9}, http=reader, status=401)
        self.update("mine", {"dead-letter-exchange": "theirs"}, http=owner, status=401, force=True)
        self.assertEqual(self.options("mine"), {"max-length": 9})

    def test_invalid_updates_change_nothing(self):
        self.run_command("queue declare ordered --single-active-consumer")
        self.run_command("stream declare events")
        for options in ({"retries": {"first_ms": 5}}, {"max-priority": 3}, {"message-ttl": 0}, []):
            self.update("ordered", options, status=400)
        self.update("events", {"max-length-bytes": 9}, status=400, force=True)
        self.update("missing", {"max-length": 9}, status=404)
        self.assertEqual(self.options("ordered"), {})

    def test_a_backup_and_an_export_keep_the_update_and_the_earlier_values(self):
        self.expect(201, self.http.put("/api/vhosts/saved"))
        declare = "queue declare q --vhost saved --max-length 5"
        self.run_command(declare)
        self.run_command("queue update q --vhost saved --max-length 7 --retry-delay 9s")
        updated = self.options("q", "saved")
        backup = self.cluster.path / "saved.json"
        self.run_command(f"backup {backup} --vhost saved")
        export = self.expect(200, self.http.get("/api/definitions/saved"))
        for restore in (
            lambda: self.run_command(f"restore {backup} --vhost saved"),
            lambda: self.assertLess(self.http.post("/api/definitions/saved", export).status, 300),
        ):
            self.run_command("queue delete q --vhost saved")
            restore()
            self.run_command(declare)
            self.assertEqual(self.options("q", "saved"), updated)


class EditDialog(BrowserTest, UpdateTest):
    def test_the_dialog_lengthens_retries_and_asks_before_it_drops_messages(self):
        self.run_command("queue declare orders --retry-delay 1s --message-ttl 1h")
        self.publish("orders", *"123")
        before = self.options("orders")
        self.log_in()
        self.visit("queues", "/", "orders")
        self.browser.click("Edit")
        self.browser.fill(delayed__retry__min="30000", max__length="2")
        self.browser.click("", "[type=submit]")
        self.browser.click("Save anyway")
        self.wait_for("orders", [*"23"])
        retries = {**before["retries"], "first_ms": 30000}
        changed = {"max-length": 2, "retries": retries, "delayed-retry-min": 30000}
        self.assertEqual(self.options("orders"), {**before, **changed})

        self.browser.click("Edit")
        self.browser.see("[name=delayed-retry-factor]")
        self.browser.run("document.querySelector('[name=delayed-retry-factor]').value = ''")
        self.browser.submit()
        linear = self.options("orders")
        self.assertEqual((linear["delayed-retry-type"], linear.get("delayed-retry-factor")), ("all", None))

    def test_the_dialog_keeps_the_kind_and_the_maximum_of_an_amqp_delay(self):
        delays = {"delayed-retry-type": "failed", "delayed-retry-min": 500, "delayed-retry-max": 9000}
        arguments = {f"x-{key}": value for key, value in delays.items()}
        self.expect(201, self.http.put("/api/queues/%2F/mails", {"durable": True, "arguments": arguments}))
        self.log_in()
        self.visit("queues", "/", "mails")
        self.browser.see("dd", "from the declaration")
        self.browser.click("Edit")
        self.browser.fill(delayed__retry__min="700", consumer__timeout="60000")
        self.browser.click("", "[type=submit]")
        expected = {**delays, "delayed-retry-min": 700, "consumer-timeout": 60000}
        eventually("the update is stored", lambda: self.options("mails") == expected)

"""Histories in which a confirmed message could be dropped although nobody has asked for that."""

import json
import os
import pty
import re
import signal
import struct
import subprocess
import unittest
from contextlib import closing
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import pika
import proton
from harness import TIMEOUT_SECONDS, Http, binary, eventually
from harness.amqp10_client import Amqp10Client
from harness.backup_setup import BackupTest
from harness.mqtt_client import MqttClient
from harness.server import Server
from harness.stomp_client import StompClient
from harness.stream_client import Key, StreamClient, StreamError, string

KEY = "x-deduplication-header"
MARKS = "x-deduplication-marks"
DEFAULT_DELIVERY_LIMIT = 20
SUBSCRIPTIONS_MAX = 10_000
FOR_AN_HOUR = {"message_deduplication": True, "cache_ttl": 3_600_000}


class LossTest(BackupTest):
    def other_channel(self, broker=1, vhost=None):
        parameters = pika.URLParameters(self.cluster.broker(broker).amqp_url)
        parameters.virtual_host, parameters.heartbeat = vhost or self.vhost, 0
        return self.enterContext(pika.BlockingConnection(parameters)).channel()

    def depth(self, queue):
        return self.channel.queue_declare(queue, passive=True).method.message_count


class Marks(LossTest):
    def setUp(self):
        super().setUp()
        self.worker = self.other_channel()
        self.worker.confirm_delivery()

    def send(self, exchange, queue, channel=None, **headers):
        properties = pika.BasicProperties(headers={KEY: "a"} | headers, message_id="a")
        (channel or self.channel).basic_publish(exchange, queue, "job", properties)

    def get(self, queue):
        def attempt():
            got = self.worker.basic_get(queue)
            return got if got[0] else None

        return eventually("a job arrives", attempt)

    def shovel(self, name, source, target, **more):
        value = {"src-uri": f"amqp:///{source}", "dest-uri": f"amqp:///{target}"}
        value |= {key.replace("_", "-"): it for key, it in more.items()}
        path = f"/api/parameters/shovel/{self.vhost}/{name}"
        self.expect(201, self.http.put(path, {"value": value}))
        return path

    def test_a_retry_with_its_headers_is_stored_and_a_resend_is_not(self):
        for by in ("header", "message-id"):
            self.cli(f"queue declare {by} --deduplicate-by {by} --cache-ttl 1h")
            self.send("", by)
            for _ in range(3):
                method, properties, body = self.get(by)
                self.channel.basic_publish("", by, body, properties)
                self.worker.basic_ack(method.delivery_tag)
            self.send("", by)
            self.assertEqual(self.depth(by), 1)

    def test_marked_messages_with_one_key_are_stored_from_one_batch(self):
        self.declare("jobs", message_deduplication=True)
        self.send("", "jobs")
        method, properties, body = self.get("jobs")
        self.worker.basic_ack(method.delivery_tag)
        self.wait_for("jobs", ready=0, delivered=0)
        batch = self.other_channel()
        batch.tx_select()
        for _ in range(2):
            batch.basic_publish("", "jobs", body, properties)
        batch.tx_commit()
        self.assertEqual(self.depth("jobs"), 2)

    def test_a_restore_finds_its_messages_although_they_are_marked(self):
        self.declare("jobs", message_deduplication=True)
        self.send("", "jobs")
        self.cli("backup --data FILE")
        self.channel.queue_purge("jobs")
        self.assertIn('"content"', json.dumps(self.cli("restore --data FILE")))

    def test_a_delayed_and_a_parked_retry_are_stored_after_a_restore(self):
        self.channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
        self.declare("jobs", "later", "", **FOR_AN_HOUR)
        self.declare("parked")
        self.send("", "jobs")
        method, properties, _ = self.get("jobs")
        self.send("later", "", **properties.headers, **{"x-delay": 3_600_000})
        self.send("", "parked", **properties.headers)
        self.worker.basic_ack(method.delivery_tag)
        self.worker.connection.close()
        self.round_trip()
        self.worker = self.other_channel()
        self.send("", "jobs", **self.get("parked")[1].headers)
        self.send("", "jobs")
        self.assertEqual(self.depth("jobs"), 1)
        self.cli("exchange release later --all")
        eventually("the delayed retry is stored", lambda: self.depth("jobs") == 2)

    def test_a_retry_is_stored_although_large_headers_hide_its_marks(self):
        self.declare("jobs", **FOR_AN_HOUR)
        self.send("", "jobs")
        earlier = [f"{queue:024x}@1" for queue in range(1, 12)]
        marks = ",".join([*earlier, self.get("jobs")[1].headers[MARKS]])
        self.send("", "jobs", **{MARKS: marks}, **{f"h{number}": "x" * 300 for number in range(120)})
        self.assertEqual(self.depth("jobs"), 1)

    def recall_header_keys(self):
        def change(words, has_offsets):
            self.cli(f"cluster config {words}")
            eventually("the marks show it", lambda: ("@" in json.dumps(self.browse("probe"))) == has_offsets)

        self.declare("probe", message_deduplication=True)
        self.send("", "probe")
        self.addCleanup(change, "unset recall-header-keys", False)
        change("set recall-header-keys true", True)

    def test_a_connection_that_also_consumes_gets_deduplication(self):
        self.declare("jobs", **FOR_AN_HOUR)
        self.send("", "jobs", self.worker)
        tag = self.get("jobs")[0].delivery_tag
        self.send("", "jobs", self.worker)
        self.worker.basic_ack(tag)
        self.send("", "jobs", self.worker)
        self.assertEqual(self.depth("jobs"), 0)
        eventually("explain says how to retry", lambda: MARKS in str(self.cli("queue explain jobs")))

    def test_the_headers_of_a_job_exempt_no_earlier_key(self):
        self.declare("jobs", **FOR_AN_HOUR)
        headers = {}
        for key in ("home", "about"):
            self.send("", "jobs", **headers | {KEY: key})
            headers = self.get("jobs")[1].headers
        self.send("", "jobs", **headers | {KEY: "home"})
        self.assertEqual(self.depth("jobs"), 0)

    def test_a_rebuilt_retry_is_stored_by_any_route(self):
        self.recall_header_keys()
        self.channel.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
        self.cli("exchange declare once --kind x-message-deduplication --cache-size 100")
        self.declare("jobs", "later", **FOR_AN_HOUR)
        self.channel.queue_bind("jobs", "once")
        self.send("once", "")
        for exchange in ("once", "later", "", "once"):
            tag = self.get("jobs")[0].delivery_tag
            self.send(exchange, "jobs", self.worker, **{"x-delay": 10})
            self.worker.basic_ack(tag)
            self.worker.basic_ack(self.get("jobs")[0].delivery_tag)
            self.send(exchange, "jobs", self.worker, **{"x-delay": 10})
        self.get("jobs")

    def test_a_connection_is_exempt_only_for_what_that_queue_has_delivered_to_it(self):
        self.recall_header_keys()
        for queue in ("first", "second"):
            self.declare(queue, message_deduplication=True)
            self.send("", queue)
        method, properties, body = self.get("first")
        self.worker.basic_publish("", "second", body, properties)
        self.send("", "first", self.worker, **{MARKS: "none"})
        self.assertEqual((self.depth("first"), self.depth("second")), (0, 1))
        self.worker.basic_ack(method.delivery_tag)
        for _ in range(2):
            self.send("", "first", self.worker)
        self.assertEqual(self.depth("first"), 1)

    def test_an_amqp_1_0_key_outranks_an_annotation_and_keeps_its_milliseconds(self):
        self.declare("jobs", **FOR_AN_HOUR)
        client = self.enterContext(closing(Amqp10Client(self.cluster.broker(1).amqp_url, self.vhost)))
        keys = ["item-1", "item-2", proton.timestamp(1_050), proton.timestamp(1_100)]
        for key in keys * 2:
            inherited = {proton.symbol(KEY): "order"} if isinstance(key, str) else None
            client.send(proton.Message("job", address="/queues/jobs", properties={KEY: key}, annotations=inherited))
        self.assertEqual(self.depth("jobs"), len(keys))
        link = client.receiver("/queues/jobs", len(keys))
        for key in keys:
            message = next(it for it in client.receive(link) if hasattr(it, "body"))
            self.assertEqual(message.properties[KEY], key)

    def test_marks_survive_amqp_1_0_and_stomp(self):
        self.declare("jobs", **FOR_AN_HOUR)
        self.send("", "jobs")
        broker = self.cluster.broker(1)
        reader, writer = (self.enterContext(closing(Amqp10Client(broker.amqp_url, self.vhost))) for _ in "rw")
        message = next(it for it in reader.receive(reader.receiver("/queues/jobs", 1)) if hasattr(it, "body"))
        message.address = "/queues/jobs"
        writer.send(message)
        reader, writer = (self.enterContext(closing(StompClient(broker.stomp_url, vhost=self.vhost))) for _ in "rw")
        reader.subscribe("/amq/queue/jobs")
        headers = reader.receive().headers
        writer.call("SEND", {name: headers[name] for name in (KEY, MARKS)} | {"destination": "/amq/queue/jobs"}, b"third")
        self.assertEqual(reader.receive().body, b"third")

    def test_a_redelivery_a_peek_and_a_dead_letter_have_the_same_mark(self):
        self.declare("dead")
        self.declare("jobs", dead_letter_exchange="", dead_letter_routing_key="dead", **FOR_AN_HOUR)
        self.send("", "jobs")
        peeked = json.dumps(self.browse("jobs"))
        for queue, requeue in (("jobs", True), ("jobs", False), ("dead", False)):
            method, properties, _ = self.get(queue)
            self.assertIn(f'"{properties.headers[MARKS]}"', peeked)
            self.worker.basic_reject(method.delivery_tag, requeue)

    def test_a_backlog_returns_from_another_virtual_host(self):
        self.declare("jobs", **FOR_AN_HOUR)
        self.send("", "jobs")
        for source, target in ((self.vhost, "%2F"), ("%2F", self.vhost)):
            path = self.shovel("move", source, target, src_queue="jobs", dest_queue="jobs", src_delete_after=1)
            eventually("it has finished", lambda path=path: self.http.get(path).status == 404)
        self.assertEqual(self.depth("jobs"), 1)

    def test_a_two_way_mirror_of_exchanges_does_not_echo(self):
        for channel in (self.channel, self.other_channel(vhost="/")):
            channel.exchange_declare("once", "x-message-deduplication", arguments={"x-cache-size": 9})
            for queue in ("outbox", "seen"):
                channel.queue_declare(queue, durable=True)
                channel.queue_bind(queue, "once")
        self.shovel("out", self.vhost, "%2F", src_queue="outbox", dest_exchange="once")
        self.shovel("back", "%2F", self.vhost, src_queue="outbox", dest_exchange="once")
        self.send("once", "")
        describe = "queue describe amq.bellwether.delayed.once"
        eventually("the echo is dropped", lambda: self.cli(describe)["deduplication"]["duplicates"])
        self.assertEqual(self.depth("seen"), 1)

    def test_a_purge_frees_only_the_keys_of_what_it_removes(self):
        self.declare("jobs", **FOR_AN_HOUR)

        def load():
            for key in ("done", "held", "purged"):
                self.publish("", "jobs", key, headers={KEY: key})

        load()
        self.worker.basic_ack(self.get("jobs")[0].delivery_tag)
        self.get("jobs")
        self.worker.queue_purge("jobs")
        load()
        self.assertEqual((self.depth("jobs"), self.bodies("jobs", 1)), (1, ["purged"]))

    def test_headers_that_routing_cannot_see_are_refused(self):
        self.channel.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "direct"})
        many = {f"h{number}": "x" * 200 for number in range(170)}
        copied = {"x-delay": 10, "CC": [f"{number:036}" for number in range(850)]}
        for exchange, headers in (("amq.headers", many), ("later", copied)):
            channel = self.channel.connection.channel()
            channel.confirm_delivery()
            properties = pika.BasicProperties(headers=headers)
            channel.basic_publish("amq.direct", "a", "job", properties)
            with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "30 KiB"):
                channel.basic_publish(exchange, "a", "job", properties)

    def test_bcc_keys_pass_a_delayed_and_a_deduplicating_exchange(self):
        self.channel.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "direct"})
        self.channel.exchange_declare("once", "x-message-deduplication", arguments={"x-cache-size": 9})
        self.declare("blind", "later", "b")
        self.channel.queue_bind("blind", "once")
        for exchange in ("later", "once"):
            self.publish(exchange, "a", exchange, headers={"x-delay": 10, "BCC": ["b"]})
            _, properties, body = self.get("blind")
            self.assertEqual(body.decode(), exchange)
            self.assertNotIn("bcc", str(properties.headers).lower())


def policy(name, pattern, priority, length, **more):
    definition = {"max-length": length} | {key.replace("_", "-"): it for key, it in more.items()}
    return {"name": name, "pattern": pattern, "priority": priority, "definition": definition}


class Redrives(LossTest):
    def test_a_message_regains_its_ttl_in_the_wait_queue_where_it_first_died(self):
        self.declare("parked")
        self.declare("jobs", dead_letter_exchange="", dead_letter_routing_key="parked")
        self.declare("wait", dead_letter_exchange="", dead_letter_routing_key="jobs")
        self.publish("", "wait", "job", expiration="50")
        [(method, _, _)] = self.receive("jobs", 1, ack=False)
        self.channel.basic_reject(method.delivery_tag, requeue=False)
        self.wait_for("parked", ready=1)
        self.cli("queue redrive parked --first")
        self.assertEqual(self.bodies("jobs", 1), ["job"])


class Policies(LossTest):
    def setUp(self):
        super().setUp()
        for queue in ("orders", "mails"):
            self.declare(queue)
            self.publish("", queue, *range(10))

    def load(self, *policies, **sections):
        return self.http.post(f"/api/definitions/{self.vhost}", {"policies": policies} | sections)

    def warnings(self, *policies, query="report=true", **sections):
        path = f"/api/definitions/{self.vhost}?{query}"
        return str(self.expect(200, self.http.post(path, {"policies": policies} | sections))["notes"])

    def refusal(self, line):
        """What a command says that needs `--yes`."""
        done = self.attempt(line)
        self.assertEqual(done.returncode, 2, done.stderr)
        self.assertIn("--yes", done.stderr)
        return done.stderr

    def answer(self, line, reply, meanwhile=lambda: None):
        """Runs a command on a terminal, answers its question, and returns its exit code."""
        keyboard, terminal = pty.openpty()
        self.addCleanup(os.close, keyboard)
        words = line.replace("FILE", str(self.file)).split()
        command = [binary(), *words, "--vhost", self.vhost, "--connect", self.cluster.broker(1).address]
        with subprocess.Popen(command, stdin=terminal, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE) as running:
            os.close(terminal)
            said = b""
            while not said.endswith(b"[y/N] "):
                more = running.stderr.read1()
                self.assertTrue(more, said)
                said += more
            meanwhile()
            os.write(keyboard, reply.encode() + b"\n")
            return running.wait(TIMEOUT_SECONDS)

    def expect_nothing_dropped(self):
        self.assertEqual((self.depth("orders"), self.depth("mails")), (10, 10))

    def test_an_import_swaps_two_policies_without_dropping_anything(self):
        self.expect(204, self.load(policy("all", "", 0, 1), policy("a", "orders", 9, 99), policy("b", "mails", 5, 99)))
        self.assertEqual(self.warnings(policy("a", "mails", 9, 99), policy("b", "orders", 5, 99)), "[]")
        self.expect_nothing_dropped()

    def test_an_import_changes_policies_and_operator_policies_together(self):
        def load(overflow, cap):
            own = {"name": "own", "pattern": "", "definition": {"overflow": overflow}}
            value = {"pattern": "", "definition": {"max-length": cap}}
            self.expect(204, self.load(own, parameters=[{"component": "operator_policy", "name": "cap", "value": value}]))

        for _ in range(10):
            load("reject-publish", 1)
            load("drop-head", 99)
        self.expect_nothing_dropped()

    def test_an_import_raises_a_limit_and_adds_a_queue_without_a_warning(self):
        self.expect(204, self.load(policy("all", "", 0, 20, dead_letter_exchange="amq.fanout")))
        raised = policy("all", "", 0, 99, dead_letter_exchange="amq.fanout")
        self.assertEqual(self.warnings(raised, queues=[{"name": "new", "durable": True}]), "[]")

    def test_a_restore_sets_a_cap_together_with_its_exception(self):
        self.cli("operator-policy set spared orders|mails --max-length 99 --priority 9")
        self.cli("operator-policy set all .* --max-length 1")
        self.cli("backup FILE")
        for name in ("all", "spared"):
            self.cli(f"operator-policy delete {name}")
        self.cli("restore FILE")
        self.expect_nothing_dropped()

    def test_a_new_queue_drops_nothing_until_its_import_has_finished(self):
        self.expect(204, self.load(policy("all", "", 0, 10)))
        bindings = [
            {"source": "amq.direct", "destination": "new", "destination_type": "queue", "routing_key": str(key)}
            for key in range(900)
        ]
        document = {"policies": [policy("long", "new", 9, 15)], "queues": [{"name": "new", "durable": True}]}
        self.file.write_text(json.dumps(document | {"bindings": bindings}))
        command = [binary(), "restore", self.file, "--vhost", self.vhost, "--connect", self.cluster.broker(1).address]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL) as interrupted:
            while self.http.get(f"/api/queues/{self.vhost}/new").status != 200:
                self.assertIsNone(interrupted.poll())
            interrupted.kill()
        self.expect(404, self.http.get(f"/api/policies/{self.vhost}/long"))
        self.publish("", "new", *range(20))
        self.assertEqual(self.depth("new"), 20)
        self.assertIn("an import has not finished", json.dumps(self.cli("queue describe new")))

        self.assertIn("8 from queue new", self.refusal("policy set short new --priority 1 --max-length 12"))
        self.assertIn("5 from queue new", self.refusal("restore FILE"))
        self.cli("restore FILE --yes")
        self.wait_for("new", ready=15)

    def test_an_imported_limit_finds_the_route_of_its_dead_letters(self):
        limit = policy("short", "orders", 0, 1, dead_letter_exchange="", dead_letter_routing_key="dead")
        self.expect(204, self.load(limit, queues=[{"name": "dead", "durable": True}]))
        self.wait_for("dead", ready=9)

    def test_a_new_wait_queue_has_its_ttl_before_anything_feeds_it(self):
        feeds = policy("feeds", "orders", 0, 1, dead_letter_exchange="", dead_letter_routing_key="wait")
        waits = policy("waits", "wait", 0, 99, message_ttl=1, dead_letter_exchange="", dead_letter_routing_key="mails")
        self.expect(204, self.load(feeds, waits, queues=[{"name": "wait", "durable": True}]))
        self.wait_for("mails", ready=19)

    def test_imported_dead_letters_find_the_new_limits_of_their_targets(self):
        def forwards(name, source, target):
            return policy(name, source, 0, 1, dead_letter_exchange="", dead_letter_routing_key=target)

        for queue in ("retry", "dead"):
            self.declare(queue)
        self.expect(204, self.load(policy("b", "retry", 0, 2), policy("c", "dead", 0, 2)))
        chain = (forwards("a", "orders", "retry"), forwards("b", "retry", "dead"))
        self.expect(204, self.load(*chain, policy("c", "dead", 0, 99)))
        self.wait_for("dead", ready=8)

    def test_an_own_export_has_every_option_and_restores_as_unchanged(self):
        options = "--dead-letter-exchange amq.fanout --max-length 5 --delivery-limit 3"
        self.cli(f"queue declare keyed --deduplicate-by header --max-priority 3 {options}")
        self.cli(f"queue declare grouped --group-by routing-key {options}")
        path = f"/api/definitions/{self.vhost}"
        exported = self.expect(200, self.http.get(path))
        self.assertEqual(json.dumps(exported["queues"]).count("amq.fanout"), 2)
        self.expect(204, self.http.post(path, exported))
        self.channel.queue_delete("keyed")
        self.expect(204, self.http.post(path, exported))
        self.assertEqual(self.expect(200, self.http.get(path)), exported)

    def test_a_command_that_would_destroy_messages_needs_yes(self):
        for kind in ("policy", "operator-policy"):
            self.assertIn("6 from queue orders", self.refusal(f"{kind} set all orders --max-length 4"))
            self.assertIn("deletes queue orders", self.refusal(f"{kind} set all orders --expires 1h"))
            self.cli(f"{kind} set spared orders --max-length 99 --priority 9")
            self.cli(f"{kind} set all orders --max-length 4")
            self.refusal(f"{kind} delete spared")
        self.refusal("link federate spared orders --apply-to exchanges")
        self.expect_nothing_dropped()
        self.assertEqual(self.cli("policy delete spared --yes")["destroyed_messages"], 6)
        self.wait_for("orders", ready=4)

    def test_a_command_asks_on_a_terminal(self):
        self.assertEqual(self.answer("policy set short orders --max-length 4", "n"), 1)
        self.file.write_text(json.dumps({"policies": [policy("short", "orders", 0, 4)]}))
        overtake = partial(self.cli, "policy set short orders --max-length 50")
        self.assertEqual(self.answer("restore FILE --replace", "y", overtake), 1)
        self.expect_nothing_dropped()
        self.assertEqual(self.answer("restore FILE --replace", "y"), 0)
        self.wait_for("orders", ready=4)

    def test_every_kind_of_restore_previews_its_policies_and_needs_yes(self):
        self.cli("policy set short later --max-length 4")
        self.cli("backup FILE.json")
        self.cli("policy delete short")
        self.file.write_text(json.dumps({"policies": [policy("short", "later", 0, 4)]}))
        self.declare("later")
        self.publish("", "later", *range(10))
        for restore in ("restore FILE", "restore FILE.json"):
            self.assertEqual(self.cli(f"{restore} --dry-run")["loss"]["destroyed_messages"], 6)
            self.assertIn("6 from queue later", self.refusal(restore))
        self.assertEqual(self.depth("later"), 10)
        self.cli("restore FILE.json --yes")
        self.wait_for("later", ready=4)

    def test_dead_letters_count_as_destroyed_unless_a_queue_has_room_for_them(self):
        self.declare("small", max_length=2)
        self.declare("dead", "amq.fanout", "")
        limit = "policy set short orders --max-length 4 --dead-letter-exchange"
        misspelt = self.refusal(f"{limit} dead")
        self.assertIn('no dead-letter exchange "dead"', misspelt)
        self.assertNotIn("as dead letters", misspelt)
        self.assertIn("to no queue", self.refusal(f"{limit} amq.direct"))
        self.assertIn("queue small then overflows", self.refusal(f"{limit}= --dead-letter-routing-key small"))
        self.assertEqual(self.cli(f"{limit} amq.fanout")["destroyed_messages"], 0)
        self.wait_for("dead", ready=6)

    def test_a_target_that_passes_its_overflow_on_has_no_room(self):
        self.declare("small", max_length=2, overflow="reject-publish-dlx", dead_letter_exchange="nowhere")
        limit = "policy set short orders --max-length 4 --dead-letter-exchange= --dead-letter-routing-key small"
        self.assertIn("queue small then overflows", self.refusal(limit))

    def test_kept_messages_and_pending_dead_letters_count_as_destroyed(self):
        def waiting(queue):
            return self.cli(f"queue describe {queue}")["counts"]["dead_letters_waiting"]

        route = {"dead-letter-exchange": "nowhere"}
        safe = route | {"dead-letter-strategy": "at-least-once", "overflow": "reject-publish", "message-ttl": 1}
        self.declare("pending", queue_type="quorum")
        self.load({"name": "safe", "pattern": "^pending$", "definition": safe})
        self.publish("", "pending", *range(3))
        eventually("they are pending", lambda: waiting("pending") == 3)
        changed = {"name": "safe", "pattern": "^pending$", "definition": route}
        self.file.write_text(json.dumps({"policies": [changed]}))
        self.assertIn("up to 3 from queue pending", self.refusal("restore FILE --replace"))

        self.declare("keeper", dead_letter_exchange="nowhere")
        self.publish("", "keeper", 1)
        self.cli("get keeper --reject")
        expiry = "policy set unused keeper --expires 1h"
        eventually("it is kept", lambda: self.cli(f"{expiry} --dry-run")["destroyed_messages"] == 1)
        self.assertIn("deletes queue keeper", self.refusal(expiry))

    def test_rabbitmqs_routes_never_ask_and_log_the_estimate(self):
        self.expect(201, self.http.put(f"/api/policies/{self.vhost}/p", policy("p", "orders", 0, 9)))
        self.expect(201, self.http.put(f"/api/operator-policies/{self.vhost}/o", policy("o", "mails", 0, 8)))
        self.expect(204, self.load(policy("p", "orders", 0, 6)))
        log = Path(self.cluster.broker(1).log)
        for estimate in ("1 from queue orders", "2 from queue mails", "3 from queue orders"):
            eventually(estimate, partial(lambda it: re.search(f"{self.vhost}.*{it}", log.read_text()), estimate))

    def test_an_import_names_the_limits_that_it_keeps(self):
        self.expect(204, self.http.put(f"/api/vhost-limits/{self.vhost}/max-connections", {"value": 50}))
        limits = {"component": "vhost-limits", "name": "limits", "value": {"max-queues": 9}}
        self.assertIn("it keeps max-connections 50", self.warnings(parameters=[limits]))

    def test_every_command_says_what_it_drops(self):
        for kind in ("policy", "operator-policy"):
            general = f"{kind} set all .* --max-length 4"
            eventually("all are counted", lambda line=general: self.cli(f"{line} --dry-run")["dropped_messages"] == 12)
            refusing = self.cli(f"{general} --overflow reject-publish --dry-run")
            self.assertEqual(refusing["dropped_messages"], 0)
            self.cli(f"{kind} set spared orders|mails --max-length 99 --priority 9")
            self.assertEqual(self.cli(general)["dropped_messages"], 0)
            deletion = self.cli(f"{kind} delete spared --dry-run")
            self.assertEqual(deletion["dropped_messages"], 12)
            self.assertIn("all takes over", deletion["warnings"][0])
            path = f"/api/bellwether/policy-preview/{self.vhost}/spared/deletion"
            preview = self.expect(200, self.http.post(path, {"operator": kind != "policy"}))
            self.assertEqual(preview["warnings"], deletion["warnings"])
        self.expect_nothing_dropped()


class AcrossBrokers(LossTest):
    brokers = 3

    def test_a_stalled_broker_routes_by_the_binding_that_it_has_missed(self):
        self.channel.exchange_declare("events", "direct")
        self.declare("billing")
        publisher = self.other_channel(broker=2)
        publisher.basic_publish("events", "unbound", "")
        publisher.queue_declare("billing", passive=True)
        self.freeze(self.cluster.broker(2))
        self.channel.queue_bind("billing", "events", "paid")
        publisher.basic_publish("events", "paid", "invoice")
        os.kill(self.cluster.broker(2).pid, signal.SIGCONT)
        self.assertEqual(self.bodies("billing", 1), ["invoice"])

    def test_a_worker_that_finds_no_offset_after_a_reset_reads_from_the_start(self):
        self.declare("events", queue_type="stream")
        self.publish("", "events", "oldest")
        self.cli("stream reset-cursor events billing --to first")
        self.expect_replay()

    def test_a_worker_continues_at_the_start_where_another_has_acked_nothing(self):
        self.declare("events", queue_type="stream")
        self.publish("", "events", "oldest")
        channel = self.other_channel()
        channel.basic_qos(prefetch_count=1)
        terms = {"x-stream-cursor": "billing", "x-stream-offset": "first"}
        reading = channel.consume("events", arguments=terms, inactivity_timeout=TIMEOUT_SECONDS)
        self.assertEqual(next(reading)[2], b"oldest")
        channel.close()
        self.expect_replay()

    def test_a_purge_frees_the_message_ids_of_restored_messages(self):
        self.declare("loads", deduplicate_by="message-id", **FOR_AN_HOUR)

        def load():
            for number in range(3):
                properties = pika.BasicProperties(message_id=str(number))
                self.channel.basic_publish("", "loads", "row", properties)
            self.assertEqual(self.depth("loads"), 3)

        load()
        self.back_up_and_lose()
        self.cli("restore --data FILE")
        load()
        self.channel.queue_purge("loads")
        load()
        load()

    def test_a_restore_keeps_the_last_id_of_a_live_publisher(self):
        def publish(name, publishing_id):
            with closing(StreamClient(urlsplit(self.cluster.broker(1).stream_url).netloc)) as client:
                client.log_in("guest", "guest", self.vhost)
                client.declare_publisher(0, "events", name)
                client.publish(0, b"event", publishing_id)

        self.declare("events", queue_type="stream")
        for name in ("live", "stopped"):
            publish(name, 1_000)
        self.back_up_and_lose()
        publish("live", 1)
        self.cli("restore --data FILE --append")
        for name in ("live", "stopped"):
            publish(name, 2)
        self.assertEqual(self.depth("events"), 4)

    def expect_replay(self):
        clients = [StreamClient(urlsplit(it.stream_url).netloc) for it in self.cluster.brokers[:2]]
        for client in clients:
            self.addCleanup(client.close)
            client.log_in("guest", "guest", self.vhost)
        locator, consumer = clients
        with self.assertRaises(StreamError):
            locator.call(Key.QUERY_OFFSET, string("billing") + string("events"))
        next_message, credit = 3, 10
        consumer.call(Key.SUBSCRIBE, b"\0" + string("events") + struct.pack(">HH", next_message, credit))
        self.assertIn(b"oldest", consumer.receive())

    def test_a_reset_outlasts_a_reader_that_stores_nothing_and_a_new_leader(self):
        self.declare("events", queue_type="stream")
        self.publish("", "events", "oldest")
        self.cli("stream reset-cursor events billing --to first")
        arguments = {"x-stream-cursor": "billing"}
        reader = self.other_channel()
        reader.basic_qos(prefetch_count=1)
        next(reader.consume("events", arguments=arguments))
        reader.close()
        eventually("all are in sync", lambda: len(self.cli("queue describe events")["in_sync"]) == 3)
        self.cli(f"queue move events --leader {self.cli('queue describe events')['leader'] % 3 + 1}")
        self.expect_replay()

    def test_a_filter_selects_a_message_whose_large_headers_hide_its_value(self):
        self.declare("events", queue_type="stream")
        large = {f"h{number}": "x" * 200 for number in range(200)}
        self.publish("", "events", "other", headers={"x-stream-filter-value": "us"})
        self.publish("", "events", "large", headers={"x-stream-filter-value": "eu"} | large)
        ((_, _, body),) = self.receive("events", 1, stream_offset="first", stream_filter="eu")
        self.assertEqual(body, "large")

    def test_a_message_is_retained_behind_a_deduplicating_exchange(self):
        device = MqttClient(self.cluster.broker(1).mqtt_url, "late", login=(f"{self.vhost}:guest", "guest"))
        self.addCleanup(device.close)
        device.subscribe("other")
        self.channel.exchange_declare("state", "x-message-deduplication", arguments={"x-cache-size": 9})
        self.channel.exchange_bind("amq.topic", "state", "")
        self.publish("state", "door", "open", headers={"x-deduplication-header": "1", "x-mqtt-retain": True})
        device.subscribe("door")
        self.assertEqual(device.receive().payload, b"open")

    def device_that_may_read_one_filter(self):
        self.expect(201, self.http.put("/api/users/narrow", {"password": "crocus-bulb", "tags": ""}))
        self.addCleanup(self.http.delete, "/api/users/narrow")
        everything = {"configure": ".*", "write": ".*", "read": ".*"}
        self.expect(201, self.http.put(f"/api/permissions/{self.vhost}/narrow", everything))
        one_filter = {"exchange": "amq.topic", "write": ".*", "read": r"^u\.#$"}
        self.expect(201, self.http.put(f"/api/topic-permissions/{self.vhost}/narrow", one_filter))
        login = (f"{self.vhost}:narrow", "crocus-bulb")
        url = self.cluster.broker(1).mqtt_url
        return self.enterContext(closing(MqttClient(url, "device", True, login, receive_maximum=1)))

    def test_a_connected_device_gets_the_messages_of_a_filter_that_is_imported(self):
        device = self.device_that_may_read_one_filter()
        queue = "mqtt-subscription-deviceqos1"
        binding = {"source": "amq.topic", "destination": queue, "destination_type": "queue", "routing_key": "u.#"}
        definitions = {"queues": [{"name": queue, "durable": True}], "bindings": [binding]}
        self.expect(204, self.http.post(f"/api/definitions/{self.vhost}", definitions))
        self.publish("amq.topic", "u.a", "open", delivery_mode=2)
        self.assertEqual(device.receive().payload, b"open")

    def test_a_publish_to_the_former_queue_of_a_session_is_refused(self):
        self.device("kiosk")
        with self.assertRaises(pika.exceptions.NackError):
            self.publish("", "mqtt-subscription-kioskqos1", "show")
        self.publish("", "mqtt-subscription-nobodyqos1", "unroutable")
        self.assertIn("publish to amq.topic", Path(self.cluster.broker(1).log).read_text())

    def test_an_empty_imported_session_does_not_hide_a_saved_one(self):
        queue = "mqtt-subscription-sleeperqos1"
        binding = {"source": "amq.topic", "destination": queue, "destination_type": "queue", "routing_key": "u.#"}
        definitions = {"queues": [{"name": queue, "durable": True}], "bindings": [binding]}
        self.expect(204, self.http.post(f"/api/definitions/{self.vhost}", definitions))
        self.assertTrue(self.device("sender").publish("u/1", "command"))
        self.cli("backup --sessions FILE")
        self.cli("restore --sessions FILE")
        self.cli("session delete sleeper")
        self.expect(204, self.http.post(f"/api/definitions/{self.vhost}", definitions))
        self.assertIn('such as "sleeper"', self.attempt("restore --sessions FILE").stderr)
        self.cli("session delete sleeper")
        self.cli("restore --sessions FILE")
        self.assertEqual(self.device("sleeper").receive().payload, b"command")

    def test_an_unsubscribe_keeps_the_backlog_of_a_filter_that_is_still_permitted(self):
        device = self.device_that_may_read_one_filter()
        device.subscribe("u/#")
        self.publish("amq.topic", "other", "by BCC", headers={"BCC": ["u/a"]})
        self.assertEqual(device.receive().payload, b"by BCC")
        bodies = [str(number).encode() for number in range(10)]
        for body in bodies:
            self.channel.basic_publish("amq.topic", "u.a", body)
        device.unsubscribe("u/#")
        self.assertEqual([device.receive().payload for _ in bodies], bodies)

    def test_a_kept_dead_letter_reaches_a_later_subscriber(self):
        login = (f"{self.vhost}:guest", "guest")
        device = self.enterContext(closing(MqttClient(self.cluster.broker(1).mqtt_url, "late", True, login)))
        device.subscribe("early")
        keeping = {"queue_type": "quorum", "overflow": "reject-publish", "dead_letter_strategy": "at-least-once"}
        self.declare("dying", "amq.fanout", "", message_ttl=0, dead_letter_exchange="amq.topic", **keeping)
        for key in ("late", "early"):
            self.channel.basic_publish("amq.fanout", key, "")
        self.assertEqual(device.receive().topic, "early")
        device.subscribe("late")
        self.assertEqual(device.receive().topic, "late")

    def test_a_mandatory_publish_is_judged_by_its_exact_topic(self):
        login = (f"{self.vhost}:guest", "guest")
        device = self.enterContext(closing(MqttClient(self.cluster.broker(1).mqtt_url, "fw", True, login)))
        device.subscribe("fw/+/+")
        for topic, is_routed in (("fw/1/2", True), ("fw/1.2", False)):
            message = {"routing_key": "fw.1.2", "payload": "", "payload_encoding": "string"}
            message["properties"] = {"headers": {"x-mqtt-topic": topic}}
            answer = self.expect(200, self.http.post(f"/api/exchanges/{self.vhost}/amq.topic/publish", message))
            self.assertEqual(answer["routed"], is_routed)

    def device(self, client_id):
        login = (f"{self.vhost}:guest", "guest")
        return self.enterContext(closing(MqttClient(self.cluster.broker(1).mqtt_url, client_id, True, login)))

    def test_the_default_delivery_limit_keeps_a_dead_letter_for_a_later_subscriber(self):
        device = self.device("late")
        device.subscribe("other")
        self.declare("poison", queue_type="quorum", dead_letter_exchange="amq.topic")
        self.publish("", "poison", "job")
        for method, properties, _ in self.channel.consume("poison"):
            self.channel.basic_reject(method.delivery_tag, requeue=True)
            if (properties.headers or {}).get("x-delivery-count") == DEFAULT_DELIVERY_LIMIT:
                break
        self.channel.cancel()
        eventually("it is kept", lambda: "1 dead letter is waiting" in self.attempt("queue explain poison").stdout)
        device.subscribe("poison")
        self.assertEqual(device.receive().payload, b"job")

    def test_a_restored_delayed_message_is_retained_although_nobody_subscribes(self):
        self.channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
        self.channel.exchange_bind("amq.topic", "later", "")
        self.publish("later", "door", "open", headers={"x-delay": 3_600_000, "x-mqtt-retain": True})
        self.cli("backup --sessions FILE.sessions")
        self.back_up_and_lose()
        self.cli("restore --sessions FILE.sessions")
        self.cli("restore --data FILE")
        self.cli("exchange release later --all")
        eventually("it is retained", lambda: "door" in self.attempt("retained list").stdout)

    def test_a_refused_subscribe_keeps_the_imported_subscription(self):
        queue = "mqtt-subscription-pumpqos1"
        bound = {"source": "amq.topic", "destination": queue, "destination_type": "queue", "arguments": {}}
        bindings = [bound | {"routing_key": f"valve.{number}"} for number in range(SUBSCRIPTIONS_MAX)]
        definitions = {"queues": [{"name": queue, "durable": True}], "bindings": bindings}
        self.expect(204, self.http.post(f"/api/definitions/{self.vhost}", definitions))
        device = self.device("pump")
        self.assertFalse(device.try_subscribe("valve/7"))
        self.publish("amq.topic", "valve.7", "open", delivery_mode=2)
        self.assertEqual(device.receive().payload, b"open")

    def test_a_scheduled_retained_message_is_refused_without_its_delay_queue(self):
        self.device("other").subscribe("other")
        self.cli("limit set max-queues 1")
        scheduled = "publish --exchange amq.topic --key door --delay 1s --allow-unroutable open"
        refused = self.attempt(scheduled + ' --headers-json {"x-mqtt-retain":true}')
        self.assertNotEqual(refused.returncode, 0)
        self.cli(scheduled)

    def test_a_transaction_notices_a_deleted_queue_beside_the_topic_log(self):
        self.device("other").subscribe("other")
        self.declare("results", "amq.topic", "result")
        worker = self.other_channel()
        worker.tx_select()
        worker.basic_publish("amq.topic", "result", "done")
        worker.queue_delete("results")
        with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "has been deleted"):
            worker.tx_commit()

    def test_no_exchange_takes_the_name_of_placeholders(self):
        refused = self.attempt("exchange declare amq.bellwether.lost --kind fanout")
        self.assertIn("reserved", refused.stdout + refused.stderr)

    def test_an_unbind_overtakes_no_confirmed_message_of_a_deduplicating_exchange(self):
        self.channel.exchange_declare("once", "x-message-deduplication", arguments={"x-cache-size": 999})
        self.declare("audit", "once", "")
        self.declare("work")
        for turn in range(1, 11):
            self.channel.queue_bind("work", "once", "")
            for number in range(10):
                self.publish("once", "", "job", headers={"x-deduplication-header": f"{turn}.{number}"})
            self.channel.queue_unbind("work", "once", "")
            self.assertEqual(self.depth("work"), 10 * turn)


class StoppedQueue(LossTest):
    brokers = 3

    def run_cli(self, line):
        command = [binary(), *line.split(), "--vhost", self.vhost, "--connect", self.cluster.broker(1).address]
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
        )
        return done.returncode == 0

    def test_a_will_waits_for_a_queue_that_stops_while_it_is_on_its_way(self):
        self.cli("queue declare wills --replicas 1")
        self.cli("queue move wills --brokers 3")
        self.channel.queue_bind("wills", "amq.topic", "gone")
        url, login = self.cluster.broker(1).mqtt_url, (f"{self.vhost}:guest", "guest")
        watcher = self.enterContext(closing(MqttClient(url, "watcher", login=login)))
        watcher.subscribe("gone")
        device = MqttClient(url, "pump", login=login, will="gone")
        self.freeze(self.cluster.broker(3))
        device.paho.socket().close()
        self.assertEqual(watcher.receive().payload, b"pump")
        for line in ("cluster retire 3 --no-wait", "recover wills --force --yes"):
            eventually(f"`{line}` succeeds", lambda line=line: self.run_cli(line))
        self.assertEqual(self.bodies("wills", 1), ["pump"])


class TopicLog(unittest.TestCase):
    def test_the_count_of_drops_outlasts_a_crash_of_the_leader(self):
        login = ("admin", "crocus-bulb")
        limit = "--mqtt-session-messages-max=2"
        server = self.enterContext(Server(limit, listeners=["mqtt", "admin"], admin=login))
        url = f"mqtt://{server.addresses['mqtt']}"
        with closing(MqttClient(url, "sleeper", True, login)) as sleeper:
            sleeper.subscribe("a")
        with closing(MqttClient(url, "sender", False, login)) as sender:
            for _ in range(5):
                self.assertTrue(sender.publish("a", "command"))
        server.kill()
        server.restart()
        metrics = Http(f"http://{server.addresses['admin']}")
        line = b'bellwether_topic_state_dropped_messages_total{virtual_host="/"} 3\n'
        eventually("the drops are counted", lambda: line in metrics.get("/metrics").body)

    def test_a_mandatory_message_is_returned_while_the_log_loads(self):
        login = ("admin", "crocus-bulb")
        server = self.enterContext(Server(listeners=["mqtt"], admin=login))
        with closing(MqttClient(f"mqtt://{server.addresses['mqtt']}", "a", True, login)) as device:
            device.subscribe("wanted")
        server.cli("publish", "--exchange=amq.topic", "--key=other", "--allow-unroutable", stdin="old\n" * 100_000)
        server.restart()
        address = pika.URLParameters(f"amqp://{':'.join(login)}@{server.addresses['amqp']}")
        with pika.BlockingConnection(address) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            with self.assertRaises(pika.exceptions.UnroutableError):
                channel.basic_publish("amq.topic", "other", "", mandatory=True)
        server.restart()
        publish = ("publish", "--exchange=amq.topic", "--mandatory", "body")
        self.assertRaisesRegex(AssertionError, "no binding", server.cli, *publish, "--key=other")
        server.restart()
        server.cli(*publish, "--key=wanted")
        server.restart()
        with closing(Amqp10Client(f"amqp://{server.addresses['amqp']}", login=login)) as client:
            unwanted = proton.Message(b"body", address="/exchanges/amq.topic/other", inferred=True)
            self.assertEqual(client.send(unwanted), proton.Delivery.RELEASED)

    def test_a_raised_limit_applies_when_its_command_returns(self):
        login = ("admin", "crocus-bulb")
        server = self.enterContext(Server(listeners=["mqtt"], admin=login))
        url = f"mqtt://{server.addresses['mqtt']}"
        sender = self.enterContext(closing(MqttClient(url, "sender", False, login)))
        setting = "cluster config set mqtt-session-messages-max"
        changes = [
            (f"{setting} 1", f"{setting} 1000"),
            ("operator-policy set cap .* --max-length 1", "operator-policy delete cap"),
        ]
        for topic, (lower, lift) in zip(("a", "b"), changes, strict=True):
            with closing(MqttClient(url, topic, True, login)) as sleeper:
                sleeper.subscribe(topic)
            for command, bodies in ((lower, ["kept", "dropped"]), (lift, ["next", "last"])):
                server.cli(*command.split())
                for body in bodies:
                    self.assertTrue(sender.publish(topic, body))
            with closing(MqttClient(url, topic, True, login)) as sleeper:
                got = [sleeper.receive().payload for _ in range(3)]
            self.assertEqual(got, [b"kept", b"next", b"last"], lower)

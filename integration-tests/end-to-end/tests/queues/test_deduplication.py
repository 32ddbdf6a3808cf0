"""Deduplication by key: protocols, workers, transfers, the exchange, backups and failovers."""

import json
import re
import subprocess
from contextlib import closing

import pika
import proton
from harness import REPOSITORY, binary, eventually
from harness.amqp10_client import Amqp10Client
from harness.backup_setup import BackupTest
from harness.mqtt_client import MqttClient
from harness.stomp_client import StompClient

KEY = "x-deduplication-header"
# Without it, a connection's publish of a key that it has received is a retry, and is always stored.
NO_RETRY = {"x-deduplication-marks": "none"}
FOR_AN_HOUR = {"message_deduplication": True, "cache_ttl": 3_600_000}
MANUAL = REPOSITORY / "docs/use/deduplication.md"


class Deduplication(BackupTest):
    brokers = 3

    def send(self, queue, key, *bodies, exchange=""):
        self.publish(exchange, queue, *bodies, headers={KEY: key} | NO_RETRY)

    def take(self, queue):
        """The bodies of the ready messages."""
        bodies = []
        while (body := self.channel.basic_get(queue, auto_ack=True)[2]) is not None:
            bodies.append(body.decode().strip())
        return bodies

    def declare_exchange(self, *queues):
        self.cli("exchange declare once --kind x-message-deduplication --cache-size 100")
        for queue in queues:
            self.declare(queue, "once")

    def test_the_manuals_example(self):
        [example] = re.findall(r"```python\n(.*?)```", MANUAL.read_text(), re.DOTALL)
        names = {"pika": pika, "channel": self.channel.connection.channel()}
        exec(example, names)  # noqa: S102 (the code is from our own manual)
        figures = self.http.get(f"/api/queues/{self.vhost}/statements").json["deduplication"]
        self.assertEqual((figures["keys"], figures["duplicates"]), (1, 1))

    def test_all_protocols_share_the_keys(self):
        self.cli("queue declare jobs --deduplicate-by header --max-priority 5")
        self.channel.queue_bind("jobs", "amq.topic", "jobs")
        second, third = self.cluster.brokers[1:]
        amqp10 = self.enterContext(closing(Amqp10Client(second.amqp_url, self.vhost)))
        stomp = self.enterContext(closing(StompClient(third.stomp_url, vhost=self.vhost)))
        login = (f"{self.vhost}:guest", "guest")
        mqtt = self.enterContext(closing(MqttClient(third.mqtt_url, "device", login=login)))

        def over_amqp10(key):
            fields = {"address": "/queues/jobs", "inferred": True, "properties": {KEY: key}}
            amqp10.send(proton.Message(key.encode(), **fields))

        ways = {
            "amqp": lambda key: self.send("jobs", key, key),
            "amqp10": over_amqp10,
            "stomp": lambda key: stomp.call(
                "SEND", {"destination": "/queue/jobs", KEY: key}, key.encode()
            ),
            "mqtt": lambda key: mqtt.publish("jobs", key, headers={KEY: key}),
            "native": lambda key: self.cli(f"publish --queue jobs --deduplication-key {key} {key}"),
        }
        for name, send in ways.items():
            send(name)
            send("amqp")
        self.assertEqual(self.take("jobs"), list(ways))

    def test_an_ack_frees_the_key_for_another_channel_and_in_a_transaction(self):
        self.declare("jobs", message_deduplication=True)
        self.send("jobs", "a", 0)
        worker = self.channel.connection.channel()
        for attempt in range(10):
            method, _, body = worker.basic_get("jobs")
            self.assertEqual(body, str(attempt).encode())
            worker.basic_ack(method.delivery_tag)
            self.send("jobs", "a", attempt + 1)
        self.send("jobs", "b", "held")
        worker.tx_select()
        worker.basic_ack(worker.basic_get("jobs")[0].delivery_tag)
        worker.basic_get("jobs")
        for key in "aab":
            properties = pika.BasicProperties(headers={KEY: key} | NO_RETRY)
            worker.basic_publish("", "jobs", key, properties)
        worker.tx_commit()
        self.assertEqual(self.take("jobs"), ["a"])

    def test_a_policy_drops_a_resend_but_not_the_job_that_its_worker_publishes_again(self):
        self.cli("policy set resends jobs --deduplicate-by message-id --cache-ttl 1h")
        self.declare("jobs")
        self.publish("", "jobs", "job", message_id="1", headers={"a": 1, "b": 2}, timestamp=1)
        self.publish("", "jobs", "job", message_id="1", headers={"b": 2, "a": 1}, timestamp=2)
        worker = self.channel.connection.channel()
        method, properties, body = worker.basic_get("jobs")
        worker.basic_publish("", "jobs", body, properties)
        worker.basic_ack(method.delivery_tag)
        self.publish("", "jobs", "last")
        self.assertEqual(self.take("jobs"), ["job", "last"])

    def test_a_worker_may_publish_its_job_again_after_the_ack(self):
        self.declare("jobs", deduplicate_by="message-id", **FOR_AN_HOUR)
        for done in range(1, 4):
            self.publish("", "jobs", "job", message_id="1")
            self.assertEqual(self.take("jobs"), ["job"])
            self.wait_for("jobs", settled=done)
        self.disconnect()
        self.connect()
        self.publish("", "jobs", "job", "last", message_id="1")
        self.assertEqual(self.take("jobs"), ["last"])

    def test_the_cli_reports_duplicates_and_a_removed_message_gives_up_its_key(self):
        self.declare("jobs", **FOR_AN_HOUR)
        # Only one of the brokers leads the queue.
        for broker, duplicates in zip(self.cluster.brokers, (1, 2, 2), strict=True):
            command = [binary(), "publish", "--exchange", "", "--key", "jobs", "job", "job"]
            command += ["--deduplication-key", "a", "--json", "--vhost", self.vhost]
            output = subprocess.check_output([*command, "--connect", broker.address])
            self.assertEqual(json.loads(output)["duplicates"], duplicates)
        self.cli("queue remove jobs --body job --save FILE --yes")
        again = "publish --exchange amq.direct --key jobs --from-export FILE"
        self.channel.queue_bind("jobs", "amq.direct", "jobs")
        self.assertEqual(self.cli(again)["duplicates"], 0)
        # The export has the mark of its own queue only.
        self.declare("other", "amq.fanout", **FOR_AN_HOUR)
        self.send("other", "a", "original")
        dropped = self.attempt("publish --exchange amq.fanout --from-export FILE")
        self.assertEqual(dropped.returncode, 1)
        self.assertIn("keep the file", dropped.stderr)
        self.assertEqual(self.take("jobs"), ["job"])

    def test_a_cancelled_message_can_be_scheduled_again(self):
        self.declare("jobs", deduplicate_by="message-id", **FOR_AN_HOUR)
        self.cli("publish --queue jobs --message-id 1 --delay 1h job")
        self.cli("queue cancel jobs --message-id 1")
        self.assertEqual(self.cli("publish --queue jobs --message-id 1 job")["duplicates"], 0)
        self.assertEqual(self.take("jobs"), ["job"])

    def test_explain_warns_of_a_copy_that_was_dropped_while_its_original_was_held(self):
        policy = "policy set resends jobs --deduplicate-by message-id --cache-ttl 1h"
        self.assertIn("connection that received it", self.attempt(policy).stderr)
        self.declare("jobs")
        self.cli("publish --queue jobs --message-id 1 job")
        self.assertIsNotNone(self.channel.basic_get("jobs")[0])
        self.cli("publish --queue jobs --message-id 1 job")
        eventually("it warns", lambda: "held the original" in str(self.cli("queue explain jobs")))

    def test_only_a_shovel_within_the_virtual_host_passes_the_keys(self):
        self.declare("jobs", **FOR_AN_HOUR)
        self.send("jobs", "a", "first")
        for mode in ("on-confirm", "on-publish"):
            for host in ("%2F", self.vhost):
                source = f"outbox-{self.vhost}-{mode}"
                self.expect(201, self.http.put(f"/api/queues/{host}/{source}", {"durable": True}))
                for key in ("a", f"{host}-{mode}"):
                    message = {"routing_key": source, "payload": key, "payload_encoding": "string"}
                    message["properties"] = {"headers": {KEY: key}}
                    path = f"/api/exchanges/{host}/amq.default/publish"
                    self.expect(200, self.http.post(path, message))
                shovel = {"src-uri": f"amqp:///{host}", "src-queue": source, "ack-mode": mode}
                shovel |= {"dest-uri": f"amqp:///{self.vhost}", "dest-queue": "jobs"}
                shovel |= {"src-delete-after": 2}
                path = f"/api/parameters/shovel/{self.vhost}/{source}-{len(host)}"
                self.expect(201, self.http.put(path, {"value": shovel}))
                eventually("it has finished", lambda path=path: self.http.get(path).status == 404)
            expected = [f"%2F-{mode}", "a", f"{self.vhost}-{mode}"]
            self.assertEqual(self.take("jobs")[-3:], expected)
        self.assertEqual(self.cli("queue describe jobs")["deduplication"]["duplicates"], 2)

    def test_a_resend_over_mqtt_is_dropped_under_another_client_id(self):
        self.declare("jobs", "amq.topic", "jobs", deduplicate_by="message-id", **FOR_AN_HOUR)
        login = (f"{self.vhost}:guest", "guest")
        for client_id in ("first", "second"):
            url = self.cluster.broker(1).mqtt_url
            with closing(MqttClient(url, client_id, login=login)) as mqtt:
                mqtt.publish("jobs", "job", headers={"x-message-id": "1"})
        self.assertEqual(self.take("jobs"), ["job"])

    def test_a_subscriber_of_a_topic_may_retry_what_it_has_received(self):
        self.declare("jobs", "amq.topic", "jobs", deduplicate_by="message-id", **FOR_AN_HOUR)
        login = (f"{self.vhost}:guest", "guest")
        with closing(MqttClient(self.cluster.broker(1).mqtt_url, "worker", login=login)) as mqtt:
            mqtt.subscribe("jobs")
            for _ in range(3):
                mqtt.publish("jobs", "job", headers={"x-message-id": "1"})
                mqtt.receive()
        self.assertEqual(self.take("jobs"), ["job"] * 3)

    def test_a_shovel_from_elsewhere_is_not_checked_by_message_id(self):
        self.declare("jobs", deduplicate_by="message-id", **FOR_AN_HOUR)
        source = f"retries-{self.vhost}"
        self.expect(201, self.http.put(f"/api/queues/%2F/{source}", {"durable": True}))
        message = {"routing_key": source, "payload": "job", "payload_encoding": "string"}
        message["properties"] = {"message_id": "1"}
        for _ in range(2):
            self.expect(200, self.http.post("/api/exchanges/%2F/amq.default/publish", message))
        shovel = {"src-uri": "amqp:///%2F", "src-queue": source, "src-delete-after": 2}
        shovel |= {"dest-uri": f"amqp:///{self.vhost}", "dest-queue": "jobs"}
        path = f"/api/parameters/shovel/{self.vhost}/retries"
        self.expect(201, self.http.put(path, {"value": shovel}))
        eventually("it has finished", lambda: self.http.get(path).status == 404)
        self.assertEqual(self.take("jobs"), ["job", "job"])

    def test_only_the_requeue_at_the_delivery_limit_frees_the_key(self):
        self.declare("jobs", queue_type="quorum", delivery_limit=1, message_deduplication=True)
        self.send("jobs", "a", 0)
        worker = self.channel.connection.channel()
        # The settles of a transaction always reach the leader after its publishes.
        worker.tx_select()
        for attempt in range(1, 5):
            method, properties, body = worker.basic_get("jobs")
            self.assertEqual(body, b"0" if attempt <= 2 else b"2")
            worker.basic_reject(method.delivery_tag)
            properties.headers |= NO_RETRY
            worker.basic_publish("", "jobs", str(attempt), properties)
            worker.tx_commit()
        for body in ("dropped", "stored"):
            self.channel.basic_reject(self.channel.basic_get("jobs")[0].delivery_tag)
            self.send("jobs", "a", body)
        self.assertEqual(self.take("jobs"), ["stored"])

    def test_a_stomp_transaction_frees_only_the_keys_of_what_it_acks(self):
        self.declare("jobs", message_deduplication=True)
        for key in "abcd":
            self.send("jobs", key, key)
        with closing(StompClient(self.cluster.broker(2).stomp_url, vhost=self.vhost)) as stomp:
            stomp.subscribe("/amq/queue/jobs", ack="client")
            ids = [stomp.receive().headers["ack"] for _ in range(4)]
            within = {"transaction": "t"}
            stomp.send("BEGIN", within)
            stomp.send("NACK", {"id": ids[0], **within})
            stomp.send("ACK", {"id": ids[2], **within})
            for key in "abcd":
                headers = {"destination": "/amq/queue/jobs", KEY: key, **within, **NO_RETRY}
                stomp.send("SEND", headers, key.upper().encode())
            stomp.call("COMMIT", within)
            stomp.call("DISCONNECT", {})
        self.wait_for("jobs", ready=4)
        self.assertEqual(self.take("jobs"), ["a", "d", "B", "C"])

    def test_behind_an_exchange_a_resend_is_dropped_and_a_retry_is_stored(self):
        self.declare_exchange()
        for name in ("later", "both"):
            self.cli(f"exchange declare {name} --kind x-delayed-message --delayed-type fanout")
        self.channel.exchange_bind("once", "both")
        self.declare("jobs", "once", deduplicate_by="message-id", **FOR_AN_HOUR)
        self.declare("all", "once")
        for queue in ("jobs", "all"):
            self.channel.queue_bind(queue, "later")
        for exchange in ("later", "once", "both"):
            properties = {"message_id": exchange, "headers": {"x-delay": 10}}
            self.publish(exchange, "", "job", "job", "last", **properties)
            self.assertEqual(self.bodies("jobs", 2), ["job", "last"], exchange)
            self.publish(exchange, "", "job", **properties)
            self.assertEqual(self.bodies("jobs", 1), ["job"], exchange)
            self.assertEqual(self.bodies("all", 4), ["job", "job", "last", "job"], exchange)

    def test_dead_letters_redrives_and_moves_arrive(self):
        self.declare_exchange("dead")
        self.declare("jobs", dead_letter_exchange="once", **FOR_AN_HOUR)
        self.send("jobs", "a", "job")
        for command in ("queue redrive dead", "queue move dead jobs"):
            [(method, _, _)] = self.receive("jobs", 1, ack=False)
            self.channel.basic_reject(method.delivery_tag, requeue=False)
            self.wait_for("dead", ready=1)
            self.cli(command)
        self.assertEqual(self.bodies("jobs", 1), ["job"])

    def test_a_delayed_message_is_checked_once_by_a_queue_and_by_an_exchange(self):
        self.cli("exchange declare later --kind x-delayed-message --delayed-type fanout")
        self.declare("jobs", "later", **FOR_AN_HOUR)
        self.declare_exchange("plain")
        self.channel.exchange_bind("once", "later")
        for key in "aab":
            self.publish("later", "", key, headers={KEY: key, "x-delay": 10})
        self.assertEqual([self.bodies(queue, 2) for queue in ("jobs", "plain")], [["a", "b"]] * 2)

    def test_an_exchange_has_no_key_of_an_unroutable_message_or_of_its_predecessor(self):
        for _ in range(2):
            self.declare_exchange()
            self.send("", "a", "unroutable", exchange="once")
            self.declare("plain", "once")
            self.send("", "a", "first", "again", exchange="once")
            self.publish("once", "", "last", headers={"x-delay": 3_600_000})
            self.assertEqual(self.bodies("plain", 2), ["first", "last"])
            self.channel.exchange_delete("once")

    def test_keys_survive_a_restore_and_a_failover(self):
        self.declare("jobs", **FOR_AN_HOUR)
        self.declare_exchange()
        self.channel.exchange_delete("once")
        self.declare_exchange("plain")
        routes = (("", "jobs"), ("once", "plain"))
        for exchange, queue in routes:
            self.send(queue, "left", "first", exchange=exchange)
            self.assertEqual(self.bodies(queue, 1), ["first"])
            self.wait_for(queue, settled=1)
            self.send(queue, "stays", "second", exchange=exchange)
        self.round_trip()
        self.disconnect()
        self.cluster.wait_for_restart(self.cluster.kill(self.cli("queue describe jobs")["leader"]))
        self.connect()
        for exchange, queue in routes:
            for key in ("left", "stays", "new"):
                self.send(queue, key, key, exchange=exchange)
            self.assertEqual(self.bodies(queue, 2), ["second", "new"])

    def test_explain_names_a_window_that_has_shrunk(self):
        self.cli("stream declare log --deduplicate-by header --cache-ttl 1h --cache-size 1")
        for key in "abc":
            self.send("log", key, key)
        eventually("it is named", lambda: "has shrunk" in str(self.cli("queue explain log")))

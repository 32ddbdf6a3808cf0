"""A full tenant makes publishers wait, lets workers drain it, and is reported."""

import json
import os
import signal
import socket
from contextlib import closing
from itertools import islice

import pika
import proton
from harness import TIMEOUT_SECONDS, eventually
from harness.amqp10_client import Amqp10Client
from harness.mqtt_client import MqttClient
from harness.stomp_client import StompClient

from tests.tenants.test_limits import PASSWORD
from tests.tenants.test_tenant_storage import BODY, HOUR_MS, TenantTest, depth, is_confirmed

# Far more than the margin of an overshoot.
JOBS = 40


class FullTenantTest(TenantTest):
    def setUp(self):
        self.add_tenant(self._testMethodName)
        self.login = (self.tenant, PASSWORD)
        self.main = self.channel()
        for queue in ("orders", "shipping"):
            self.main.queue_declare(queue, durable=True)
        self.main.queue_declare("probe", durable=True, arguments={"x-max-length": 0})

    def become_full(self):
        for _ in range(JOBS):
            self.main.basic_publish("", "orders", BODY)
        self.limit("vhost", "max-bytes", len(BODY))
        eventually("it is full", lambda: not is_confirmed(self.main, "", "probe"))

    def make_room(self):
        self.limit("vhost", "max-bytes", -1)

    def deliveries(self, channel, count):
        channel.basic_qos(prefetch_count=2)
        return islice(channel.consume("orders", inactivity_timeout=TIMEOUT_SECONDS), count)

    def wait_until_blocked(self, channel, action):
        """Repeats `action` until the broker blocks the connection, and returns the reason."""
        reasons = []
        connection = channel.connection
        connection.add_on_connection_blocked_callback(lambda _, it: reasons.append(it.method.reason))

        def is_blocked():
            action()
            connection.process_data_events()
            return reasons

        return eventually("the connection is blocked", is_blocked)[0]

    def abort(self, connection):
        """An orderly close would wait behind the blocked publishes."""
        connection._impl._transport._sock.shutdown(socket.SHUT_RDWR)
        with self.assertRaises(pika.exceptions.StreamLostError):
            connection.sleep(TIMEOUT_SECONDS)

    def wait_for(self, queue, count):
        eventually(f"{queue} has {count}", lambda: depth(self.main, queue) == count)

    def outage(self):
        issues = self.expect(200, self.http.get("/api/bellwether/issues"))
        return " ".join(it["text"] for it in issues if it["severity"] == "critical" and self.tenant in it["text"])

    def cap(self, length):
        self.cli("operator-policy", "set", "cap", ".*", f"--max-length={length}")

    def fill_delayed_exchange(self):
        self.cap(1)
        publish, _ = self.delayed_exchange(self.main)
        self.fill(publish)


class OneBroker(FullTenantTest):
    brokers = 1

    def tearDown(self):
        self.make_room()

    def device(self, name):
        login = (f"{self.tenant}:{self.tenant}", PASSWORD)
        return closing(MqttClient(self.cluster.broker(1).mqtt_url, name, True, login))

    def test_publishers_that_cannot_be_told_wait_and_are_named(self):
        self.become_full()
        broker = self.cluster.broker(1)
        stomp = self.enterContext(closing(StompClient(broker.stomp_url, self.login, self.tenant)))
        # The first messages of STOMP and AMQP 0-9-1 pass.
        stomp.send("SEND", {"destination": "/amq/queue/probe"}, BODY)
        stomp.send("SEND", {"destination": "/amq/queue/shipping"}, b"stomp")
        amqp10 = self.enterContext(closing(Amqp10Client(broker.amqp_url, self.tenant, self.login)))
        amqp10.sender("/queues/shipping").send(proton.Message("amqp10")).settle()
        amqp10._flush()
        amqp = self.connect().channel()
        amqp.basic_publish("", "probe", BODY)
        amqp.basic_publish("", "shipping", "amqp")
        eventually("all are named", lambda: self.outage().count(" -> ") == 3)
        self.assertIn("The most bytes are in queue orders", self.outage())
        self.assertIn("max-bytes is reached", self.cli("queue", "explain", "shipping"))
        self.assertEqual(depth(self.main, "shipping"), 0)
        self.make_room()
        self.wait_for("shipping", 3)

    def test_the_last_publishes_of_clients_that_have_left_are_stored(self):
        self.main.queue_bind("shipping", "amq.topic", "readings")
        self.become_full()
        amqp = self.connect().channel()
        with closing(StompClient(self.cluster.broker(1).stomp_url, self.login, self.tenant)) as stomp:
            for body in (BODY, b"waits"):
                stomp.send("SEND", {"destination": "/amq/queue/shipping"}, body)
                amqp.basic_publish("", "shipping", body)
            eventually("both wait", lambda: self.outage().count(" -> ") == 2)
        self.abort(amqp.connection)
        with self.device("sensor") as sensor:
            sensor.publish("readings", "21", 0)
        self.wait_for("shipping", 5)

    def test_a_worker_may_announce_itself_before_it_consumes(self):
        self.become_full()
        worker = self.connect().channel()
        worker.basic_publish("", "shipping", "started")
        self.wait_for("shipping", 1)
        self.assertEqual(worker.basic_get("orders")[2], BODY)

    def test_workers_with_and_without_confirms_go_on(self):
        self.become_full()
        for worker in (self.channel(), self.connect().channel()):
            for method, _, body in self.deliveries(worker, JOBS // 2):
                worker.basic_publish("", "shipping", body)
                worker.basic_ack(method.delivery_tag)
            worker.connection.close()
        self.assertEqual((depth(self.main, "orders"), depth(self.main, "shipping")), (0, JOBS))

    def test_requeuing_earns_no_room(self):
        self.become_full()
        worker = self.channel()
        for method, _, body in self.deliveries(worker, JOBS):
            is_confirmed(worker, "", "shipping", body)
            worker.basic_nack(method.delivery_tag)
        self.assertIn(depth(self.main, "shipping"), range(1, JOBS // 2))

    def test_a_shovel_within_the_tenant_goes_on(self):
        self.become_full()
        uri = f"amqp:///{self.tenant}"
        value = {"src-uri": uri, "src-queue": "orders", "dest-uri": uri, "dest-queue": "shipping"}
        self.expect(201, self.http.put(f"/api/parameters/shovel/{self.tenant}/on", {"value": value}))
        self.wait_for("shipping", JOBS)

    def test_a_device_with_a_backlog_may_publish(self):
        with self.device("gateway") as gateway:
            gateway.subscribe("commands")
        for _ in range(JOBS):
            is_confirmed(self.main, "amq.topic", "commands", delivery_mode=2)
        self.become_full()
        eventually("its backlog is named", lambda: "MQTT backlogs" in self.outage())
        with self.device("gateway") as gateway, self.device("other") as other:
            self.assertTrue(gateway.publish("readings", "21", 1))
            self.assertFalse(other.publish("readings", "22", 1))

    def test_a_length_cap_applies_to_each_session(self):
        self.cap(3)
        for name in ("flooded", "quiet"):
            with self.device(name) as device:
                device.subscribe(name)
        for key in ["flooded"] * 10 + ["quiet"]:
            self.assertTrue(is_confirmed(self.main, "amq.topic", key, b"on", delivery_mode=2))
        rows = self.expect(200, self.http.get(f"/api/bellwether/sessions/{self.tenant}"))["items"]
        self.assertEqual([(it["pending"], it["dropped"]) for it in rows], [(3, 7), (1, 0)])

    def test_a_rejecting_cap_confirms_only_what_every_session_has_taken(self):
        self.cli("operator-policy", "set", "cap", ".*", "--max-length=3", "--overflow=reject-publish")
        with self.device("full") as device:
            device.subscribe("alarm")
        with self.device("awake") as awake, self.device("sender") as sender:
            awake.subscribe("#")

            def send(number, key="alarm"):
                confirmed = is_confirmed(self.main, "amq.topic", key, b"%d" % number, delivery_mode=2)
                self.assertEqual(awake.receive().payload, b"%d" % number)
                # The answer follows the acknowledgement, which frees the session.
                awake.subscribe("#")
                return confirmed

            self.assertEqual([send(number) for number in range(5)], [True] * 3 + [False] * 2)
            self.assertTrue(send(5, "other"))
            self.assertFalse(sender.publish("alarm", "6"))
            # The second command is a resend, which the log has already.
            for _ in range(2):
                with self.assertRaisesRegex(AssertionError, "length limit"):
                    self.cli("publish", "--exchange=amq.topic", "--key=alarm", "--producer=p", "--next=1", "7")
        with self.device("full") as device:
            self.assertEqual([device.receive().payload for _ in range(3)], [b"0", b"1", b"2"])
            device.subscribe("alarm")
            self.cli("publish", "--exchange=amq.topic", "--key=alarm", "7")
            self.assertEqual(device.receive().payload, b"7")

    def test_a_rejecting_cap_refuses_no_other_message_of_a_burst(self):
        self.cli("operator-policy", "set", "cap", ".*", "--max-length=3", "--overflow=reject-publish")
        with self.device("full") as device:
            device.subscribe("alarm")
        with self.device("sender") as sender:
            confirms = sender.publish_burst((topic, str(it)) for it in range(8) for topic in ("alarm", "other"))
        self.assertEqual(confirms[0::2], [True] * 3 + [False] * 5)
        self.assertEqual(confirms[1::2], [True] * 8)

    def test_a_rejecting_cap_repeats_its_answers_to_a_resend(self):
        self.cli("operator-policy", "set", "cap", ".*", "--max-length=1", "--overflow=reject-publish")
        with self.device("full") as device:
            device.subscribe("alarm")

        def send(number):
            self.cli("publish", "--exchange=amq.topic", "--key=alarm", "--producer=p", f"--next={number}", "on")

        for _ in range(2):
            send(1)
            with self.assertRaisesRegex(AssertionError, "length limit"):
                send(2)
        rows = self.expect(200, self.http.get(f"/api/bellwether/sessions/{self.tenant}"))["items"]
        self.assertEqual([it["pending"] for it in rows], [1])

    def test_an_offline_session_keeps_a_transient_message_but_no_mqtt_one_of_qos_0(self):
        with self.device("pump") as device:
            device.subscribe("commands")
        with self.device("sender") as sender:
            sender.publish("commands", "dropped", 0)
            self.assertTrue(sender.publish("commands", "first", 1))
        self.assertTrue(is_confirmed(self.main, "amq.topic", "commands", b"second", delivery_mode=1))
        with self.device("pump") as device:
            self.assertEqual([device.receive().payload for _ in range(2)], [b"first", b"second"])

    def test_large_leftovers_of_mixed_batches_count_in_full(self):
        self.limit("vhost", "max-bytes", 1 << 30)
        batches = 10
        lines = ("a\n" * 9 + BODY.decode() + "\n") * batches
        self.cluster.cli("publish", "--queue=orders", "--vhost", self.tenant, stdin=lines)
        for _ in range(10 * batches):
            method, _, body = self.main.basic_get("orders")
            if len(body) < len(BODY):
                self.main.basic_ack(method.delivery_tag)
        self.main.connection.close()
        self.assertAlmostEqual(self.used("max-bytes") / len(BODY), batches, delta=1)

    def test_commands_name_skipped_queues(self):
        said = json.loads(self.cli("operator-policy", "set", "cap", ".*", "--delivery-limit=5", "--json"))
        self.assertEqual((said["matching_queues"], said["applies_to"]), (3, 0))
        self.assertIn("skips queue orders", said["warnings"][0])


class HealthyCluster(FullTenantTest):
    brokers = 3

    def test_a_tenant_near_its_limit_fails_no_check(self):
        self.limit("vhost", "max-queues", 3)
        self.assertIn("max-queues", self.cluster.cli("cluster", "status", "--check"))


class ThreeBrokers(FullTenantTest):
    brokers = 3

    def test_the_ack_of_a_blocked_worker_dies_with_its_broker(self):
        self.fill_delayed_exchange()
        self.main.basic_publish("", "orders", "job")
        consumer = self.connect(broker=2).channel()
        publisher = consumer.connection.channel()
        [(method, _, body)] = self.deliveries(consumer, 1)
        jobs = [body]

        def work():
            if jobs:
                later = pika.BasicProperties(headers={"x-delay": HOUR_MS})
                publisher.basic_publish("later", "", jobs.pop(), later)
                consumer.basic_ack(method.delivery_tag)

        self.assertIn("cap", self.wait_until_blocked(publisher, work))
        eventually("the cap is named", lambda: "max-length" in self.outage())
        self.cluster.wait_for_restart(self.cluster.kill(2))
        self.wait_for("orders", 1)

    def stop_while_blocked(self, exchange, queue, headers):
        before = depth(self.main, queue)
        publisher = self.connect(broker=2).channel()
        sent = []

        def publish():
            publisher.basic_publish(exchange, queue, "result", pika.BasicProperties(headers=headers))
            sent.append(True)

        self.wait_until_blocked(publisher, publish)
        for _ in range(JOBS):
            publish()
        broker = self.cluster.broker(2)
        os.kill(broker.pid, signal.SIGTERM)
        self.cluster.wait_for_restart(broker)
        return before + len(sent)

    def test_a_broker_that_stops_stores_what_waits_for_room(self):
        self.become_full()
        self.wait_for("shipping", self.stop_while_blocked("", "shipping", {}))

    def test_what_waits_at_a_cap_outlasts_its_connection_and_a_stop(self):
        self.fill_delayed_exchange()
        self.main.queue_bind("shipping", "later")
        soon = {"x-delay": 1}
        self.cli("operator-policy", "set", "cap", ".*later", "--max-length=1")
        leaving = self.connect().channel()
        sent = []

        def publish():
            leaving.basic_publish("later", "", "result", pika.BasicProperties(headers=soon))
            sent.append(True)

        self.wait_until_blocked(leaving, publish)
        # The broker has stopped reading, so this one is still in the socket at its end.
        publish()
        self.abort(leaving.connection)
        self.wait_for("shipping", len(sent))
        self.wait_for("shipping", self.stop_while_blocked("later", "shipping", soon))

    def test_a_worker_that_adds_more_than_it_removes_is_blocked_and_loses_nothing(self):
        self.become_full()
        worker = self.connect(broker=2).channel()
        worker.basic_qos(prefetch_count=1)
        copies = 3

        def work(_, method, properties, body):
            for _ in range(copies):
                worker.basic_publish("", "shipping", body)
            worker.basic_ack(method.delivery_tag)

        probe = self.connect(broker=2).channel()
        self.wait_until_blocked(probe, lambda: probe.basic_publish("", "probe", ""))
        worker.basic_consume("orders", work)
        self.assertIn("max-bytes", self.wait_until_blocked(worker, lambda: None))
        self.cluster.wait_for_restart(self.cluster.kill(2))

        def jobs_left():
            return depth(self.main, "orders") + depth(self.main, "shipping") // copies

        eventually("every job is done or waits", lambda: jobs_left() >= JOBS)

"""What a capped tenant can store, and that its uploads and refusals leave other tenants alone."""

import json
import re
import threading
from contextlib import closing, contextmanager

import pika
from harness import Http, eventually
from harness.mqtt_client import MqttClient

from tests.tenants.test_limits import PASSWORD, LimitsTest

BODY = b"x" * 50_000
MAX_BYTES = 20 * len(BODY)
# A publisher that waits for each confirm is refused long before this.
MESSAGES_MAX = 4_000
HOUR_MS = 3_600_000
FULL_AT_ONE = {"x-max-length": 1, "x-overflow": "reject-publish"}


def is_confirmed(channel, exchange, key, body=BODY, **properties):
    try:
        channel.basic_publish(exchange, key, body, pika.BasicProperties(**properties))
    except pika.exceptions.NackError:
        return False
    return True


def depth(channel, queue):
    return channel.queue_declare(queue, passive=True).method.message_count


def drain(channel, queue, count):
    for _ in range(count):
        eventually("a message arrives", lambda: channel.basic_get(queue, auto_ack=True)[0])


def dead_letters_to(queue):
    return {"x-message-ttl": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}


class TenantTest(LimitsTest):
    def channel(self, broker=1):
        channel = self.connect(broker).channel()
        channel.confirm_delivery()
        return channel

    def cli(self, *arguments):
        return self.cluster.cli(*arguments, "--vhost", self.tenant)

    def used(self, limit):
        rows = json.loads(self.cli("limit", "list", "--json"))
        return next(row["used"] for row in rows if row["limit"] == limit)

    def fill(self, publish):
        """Publishes until the first refusal, and returns the number of confirms."""
        for count in range(MESSAGES_MAX):
            if not publish():
                return count
        self.fail(f"{MESSAGES_MAX} messages were confirmed")

    # Each place returns a function that publishes into it, and one that frees all it has confirmed.

    def queue(self, channel):
        channel.queue_declare("work", durable=True)
        return lambda: is_confirmed(channel, "", "work"), lambda n: drain(channel, "work", n)

    def exclusive_queue(self, channel):
        name = channel.queue_declare("", exclusive=True).method.queue
        return lambda: is_confirmed(channel, "", name), lambda n: drain(channel, name, n)

    def stream(self, channel):
        channel.queue_declare("events", durable=True, arguments={"x-queue-type": "stream"})
        retention = {"pattern": "events", "definition": {"max-length-bytes": 1}}
        return (
            lambda: is_confirmed(channel, "", "events"),
            lambda _: self.http.put(f"/api/policies/{self.tenant}/short", retention),
        )

    def unacked_messages(self, channel):
        channel.queue_declare("work", durable=True)

        # A connection that holds messages may overshoot.
        holder = self.channel()

        def publish():
            return is_confirmed(channel, "", "work") and holder.basic_get("work")[0]

        return publish, lambda count: holder.basic_ack(count, multiple=True)

    def scheduled_messages(self, channel):
        channel.queue_declare("later", durable=True)

        def publish():
            command = ["publish", "--queue", "later", "--delay", "1h", "--timeout", "2s"]
            try:
                return self.cli(*command, BODY.decode()) is not None
            except AssertionError as error:
                self.assertRegex(str(error), "max-bytes|max-length-bytes")
                return False

        return publish, lambda _: channel.queue_purge("later")

    def pending_dead_letters(self, channel):
        channel.queue_declare("failed", durable=True, arguments=FULL_AT_ONE)
        channel.queue_declare("work", durable=True, arguments=dead_letters_to("failed"))
        return lambda: is_confirmed(channel, "", "work"), lambda n: drain(channel, "failed", n)

    def delayed_exchange(self, channel):
        arguments = {"x-delayed-type": "fanout"}
        channel.exchange_declare("later", "x-delayed-message", durable=True, arguments=arguments)
        return (
            lambda: is_confirmed(channel, "later", "", headers={"x-delay": HOUR_MS}),
            lambda _: self.cli("queue", "purge", "amq.bellwether.delayed.later"),
        )

    def deduplicating_exchange(self, channel):
        arguments = {"x-cache-size": 10_000}
        channel.exchange_declare("once", "x-message-deduplication", durable=True, arguments=arguments)
        channel.queue_declare("work", durable=True, arguments=FULL_AT_ONE)
        channel.queue_bind("work", "once")
        keys = iter(range(2 * MESSAGES_MAX))

        def publish():
            headers = {"x-deduplication-header": str(next(keys))}
            return is_confirmed(channel, "once", "", headers=headers)

        return publish, lambda count: drain(channel, "work", count)

    def mqtt_session(self, channel):
        login = (f"{self.tenant}:{self.tenant}", PASSWORD)
        with closing(MqttClient(self.cluster.broker(1).mqtt_url, "pump", True, login)) as device:
            device.subscribe("orders")
        return (
            lambda: is_confirmed(channel, "amq.topic", "orders", delivery_mode=2),
            lambda _: self.cli("session", "delete", "pump"),
        )


class MaxBytes(TenantTest):
    brokers = 3

    @contextmanager
    def other_tenant_publishing(self):
        """Fails unless another tenant gets a confirm for each of its publishes meanwhile."""
        self.add_tenant("other")
        channel = self.channel()
        channel.queue_declare("orders", durable=True, arguments={"x-max-length": 1})
        confirms, done = [], threading.Event()

        def publish():
            while not done.wait(0.05):
                confirms.append(is_confirmed(channel, "", "orders"))

        thread = threading.Thread(target=publish)
        thread.start()
        try:
            yield
            self.assertTrue(thread.is_alive())
        finally:
            done.set()
            thread.join()
        self.assertEqual(set(confirms), {True})

    def test_each_place_counts_until_it_is_freed(self):
        places = [
            self.queue,
            self.exclusive_queue,
            self.stream,
            self.unacked_messages,
            self.scheduled_messages,
            self.pending_dead_letters,
            self.delayed_exchange,
            self.deduplicating_exchange,
            self.mqtt_session,
        ]
        with self.other_tenant_publishing():
            for place in places:
                with self.subTest(place.__name__):
                    self.check_place(place)

    def check_place(self, place):
        self.add_tenant(place.__name__)
        self.limit("vhost", "max-bytes", MAX_BYTES)
        channel = self.channel(broker=2)
        channel.queue_declare("probe", durable=True, arguments={"x-max-length": 0})
        publish, free = place(channel)

        # Publishing only while there is room keeps the count independent of this machine's speed.
        confirmed = 0
        while self.used("max-bytes") < MAX_BYTES and confirmed < MESSAGES_MAX:
            confirmed += sum(bool(publish()) for _ in range(5))
        self.assertGreaterEqual(confirmed * len(BODY), 0.9 * MAX_BYTES, "replicas must not count")
        confirmed += self.fill(publish)
        stored = self.used("max-bytes")
        self.assertFalse(any(publish() for _ in range(5)))
        # The use is the space that the messages take in the journal.
        self.assertLess(self.used("max-bytes"), 1.1 * confirmed * len(BODY))
        self.assertLess(stored, 1.1 * confirmed * len(BODY))
        eventually("every queue refuses", lambda: not is_confirmed(channel, "", "probe", b""))

        free(confirmed)
        eventually("the space is free", lambda: self.used("max-bytes") < MAX_BYTES / 2)
        eventually("the tenant can publish", publish)

    def test_a_link_waits_for_space_and_a_failover_does_not_lift_the_limit(self):
        self.add_tenant("linked")
        self.limit("vhost", "max-bytes", MAX_BYTES)
        channel = self.channel()
        publish, _ = self.queue(channel)
        confirmed = self.fill(publish)
        self.cluster.cli("queue", "declare", "source")
        self.cluster.cli("publish", "--queue", "source", "linked")
        shovel = {
            "src-uri": "amqp://",
            "src-queue": "source",
            "dest-uri": f"amqp://linked:{PASSWORD}@/linked",
            "dest-queue": "work",
        }
        self.expect(201, self.http.put("/api/parameters/shovel/%2F/in", {"value": shovel}))
        eventually("the link is blocked", lambda: "blocked" in self.cluster.cli("link", "list"))

        leader = json.loads(self.cli("queue", "describe", "work", "--json"))["leader"]
        self.cluster.wait_for_restart(self.cluster.kill(leader))
        channel = self.channel(broker=leader % 3 + 1)
        eventually("the use is known", lambda: self.used("max-bytes") >= MAX_BYTES)
        confirmed += self.fill(lambda: is_confirmed(channel, "", "work"))
        drain(channel, "work", confirmed + 1)
        self.assertEqual(depth(channel, "work"), 0)


class FullTenant(TenantTest):
    """Each test's tenant is full, until the queue `work` is purged."""

    def setUp(self):
        super().setUp()
        self.add_tenant(self._testMethodName[:30])
        self.amqp = self.channel()
        self.publish, _ = self.queue(self.amqp)

    def reach_limit(self):
        self.limit("vhost", "max-bytes", MAX_BYTES)
        self.fill(self.publish)

    def mqtt(self, client_id, persistent=False, **options):
        login = (f"{self.tenant}:{self.tenant}", PASSWORD)
        client = MqttClient(self.cluster.broker(1).mqtt_url, client_id, persistent, login, **options)
        self.addCleanup(client.close)
        return client

    def test_a_will_waits_for_room(self):
        self.amqp.queue_declare("wills", durable=True)
        self.amqp.queue_bind("wills", "amq.topic", "gone")
        device = self.mqtt("pump", will="gone")
        self.reach_limit()
        refused = self.metric("bellwether_refused_messages_total")
        device.paho.socket().close()
        eventually(
            "the will is refused",
            lambda: self.metric("bellwether_refused_messages_total") > refused,
        )
        self.amqp.queue_purge("work")
        self.assertEqual(eventually("it arrives", lambda: self.amqp.basic_get("wills")[2]), b"pump")

    def test_qos_2_of_a_persistent_session_is_refused_and_the_connection_goes_on(self):
        device = self.mqtt("pump", persistent=True)
        device.subscribe("state")
        self.reach_limit()
        self.assertFalse(device.publish("state", "refused", qos=2))
        self.amqp.queue_purge("work")
        eventually("there is room", lambda: device.publish("state", "stored", qos=2))
        self.assertEqual(device.receive().payload, b"stored")

    def test_a_retained_message_can_be_cleared(self):
        device = self.mqtt("pump")
        self.assertTrue(device.publish("state", "on", retain=True))
        self.reach_limit()
        self.assertFalse(device.publish("state", "off", retain=True))
        self.assertTrue(device.publish("state", "", retain=True))
        eventually("it is gone", lambda: "state" not in self.cli("retained", "list"))

    def metric(self, name):
        page = Http(self.cluster.broker(1).metrics_url).anonymous().get("/metrics").body.decode()
        return float(re.search(rf"^{name} (\S+)", page, re.MULTILINE)[1])


class OperatorCaps(TenantTest):
    def cap(self, **definition):
        policy = {"pattern": ".*", "definition": {k.replace("_", "-"): v for k, v in definition.items()}}
        self.expect(201, self.http.put(f"/api/operator-policies/{self.tenant}/cap", policy))

    def test_a_cap_refuses_publishers_and_drops_nothing_that_is_held_back(self):
        for place in (self.pending_dead_letters, self.deduplicating_exchange, self.delayed_exchange,
                      self.scheduled_messages):
            with self.subTest(place.__name__):
                self.add_tenant(place.__name__)
                self.cap(max_length_bytes=4 * len(BODY))
                publish, free = place(self.channel())
                confirmed = self.fill(publish)
                self.assertGreaterEqual(confirmed, 4)
                free(confirmed)
                eventually("the tenant can publish", publish)

    def test_a_ttl_does_not_reach_the_queue_of_a_delayed_exchange(self):
        self.add_tenant("ttl")
        self.cap(max_length=2, message_ttl=0)
        channel = self.channel()
        publish, _ = self.delayed_exchange(channel)
        self.assertEqual(self.fill(publish), 2)
        self.assertFalse(publish())

    def test_max_queues_counts_the_queue_of_a_delayed_exchange(self):
        self.add_tenant("few")
        self.limit("vhost", "max-queues", 1)
        channel = self.channel()
        self.delayed_exchange(channel)
        self.assertEqual(self.used("max-queues"), 1)
        with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "queue limit"):
            channel.exchange_declare("more", "x-delayed-message", arguments={"x-delayed-type": "direct"})

    def test_a_new_byte_cap_keeps_exactly_the_newest_messages_also_after_a_restart(self):
        self.add_tenant("backlog")
        channel = self.channel()
        channel.queue_declare("work", durable=True)
        for number in range(100):
            channel.basic_publish("", "work", b"%10d" % number)
        held = channel.basic_get("work")[0]
        self.cap(max_length_bytes=200)
        eventually("the backlog has shrunk", lambda: depth(channel, "work") == 20)
        channel.basic_ack(held.delivery_tag)
        channel.basic_publish("", "work", b"%10d" % 100)

        self.cluster.wait_for_restart(self.cluster.kill(1))
        channel = self.channel()
        channel.basic_publish("", "work", b"%10d" % 101)
        eventually("the cap holds", lambda: depth(channel, "work") == 20)
        bodies = [int(channel.basic_get("work", auto_ack=True)[2]) for _ in range(20)]
        self.assertEqual(bodies, list(range(82, 102)))


class Uploads(TenantTest):
    def begin_upload(self, channel, size):
        """Sends the first frame of a body."""
        connection, number = channel.connection, channel.channel_number
        frames = [
            pika.frame.Method(number, pika.spec.Basic.Publish(routing_key="videos")),
            pika.frame.Header(number, size, pika.BasicProperties()),
            pika.frame.Body(number, b"v"),
        ]
        connection._impl._transport._sock.sendall(b"".join(frame.marshal() for frame in frames))

    def test_stalled_uploads_hold_only_what_has_arrived(self):
        # Logins are slow, so they all precede the uploads and their timeouts.
        self.add_tenant("studio")
        studio, *stalled = [self.channel() for _ in range(41)]
        self.add_tenant("shop")
        shop = self.channel()
        for channel in stalled:
            self.begin_upload(channel, 16_000_000)
        self.assertTrue(is_confirmed(studio, "", "videos", b"v" * 16_000_000))
        self.assertTrue(is_confirmed(shop, "", "invoices", b"i" * 16_000_000))
        first = stalled[0].connection
        first.process_data_events(0)
        self.assertTrue(first.is_open, "the others must not have waited for a timeout")

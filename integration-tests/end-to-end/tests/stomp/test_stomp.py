"""STOMP across three brokers: destinations, acks, receipts, permissions and failover."""

import json

from harness import ClusterTest, eventually
from harness.stomp_client import StompClient, StompError


def subscribe(client, destination, **headers):
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    client.call("SUBSCRIBE", {"destination": destination, "id": "s", **headers})
    return client


def take(client, count):
    return [client.receive() for _ in range(count)]


def bodies(frames):
    return b"".join(frame.body for frame in frames)


class StompTest(ClusterTest):
    brokers = 3

    def connect(self, broker=1, **options):
        client = StompClient(self.cluster.broker(broker).stomp_url, **options)
        self.addCleanup(client.close)
        return client

    def send(self, destination, letters, broker=2):
        client = self.connect(broker)
        for letter in letters:
            client.publish(destination, letter.encode())

    def exists(self, queue):
        return self.http.get(f"/api/queues/%2F/{queue}").status == 200

    def declare(self, queue, arguments):
        body = {"durable": True, "arguments": arguments}
        self.expect(201, self.http.put(f"/api/queues/%2F/{queue}", body))

    def refused(self, reason):
        return self.assertRaisesRegex(StompError, reason)


class Messaging(StompTest):
    def test_unacknowledged_messages_return_when_a_client_disconnects(self):
        for mode, left in (("client", b"c"), ("client-individual", b"ac")):
            self.send(f"/queue/{mode}", "abc")
            client = subscribe(self.connect(), f"/queue/{mode}", ack=mode)
            client.send("ACK", {"id": take(client, 3)[1].headers["ack"]})
            client.call("DISCONNECT", {})
            again = take(subscribe(self.connect(3), f"/queue/{mode}"), len(left))
            self.assertEqual((bodies(again), again[0].headers["redelivered"]), (left, "true"))

    def test_every_destination_honours_prefetch_and_nack(self):
        for destination in ("/queue/nack", "/topic/nack/1", "/exchange/amq.direct/nack"):
            client = subscribe(self.connect(), destination, ack="client", prefetch_count=1)
            self.send(destination, "ab")
            for body, requeue in ((b"a", "true"), (b"a", "false"), (b"b", "false")):
                got = client.receive()
                self.assertEqual((got.body, got.headers["destination"]), (body, destination))
                client.call("NACK", {"id": got.headers["ack"], "requeue": requeue})

    def test_each_matching_subscription_gets_a_copy(self):
        client = self.connect()
        for name, key in (("1", "copy.a"), ("2", "copy.a"), ("3", "copy.*"), ("4", "copy.b")):
            subscribe(client, f"/topic/{key}", id=name)
        for names in ("123", "23", "3"):
            self.send("/topic/copy.a", names[0])
            got = sorted((f.headers["subscription"], f.body) for f in take(client, len(names)))
            self.assertEqual(got, [(name, names[0].encode()) for name in names])
            client.call("UNSUBSCRIBE", {"id": names[0]})

    def test_a_durable_subscription_collects_messages_until_it_is_deleted(self):
        durable = {"durable": "true", "auto-delete": "false"}
        subscribe(self.connect(), "/topic/kept", **durable).call("DISCONNECT", {})
        self.send("/topic/kept", "a")
        client = subscribe(self.connect(3), "/topic/kept", **durable)
        self.assertEqual(client.receive().body, b"a")
        client.call("UNSUBSCRIBE", {"id": "s", **durable})
        self.send("/topic/kept", "b")
        subscribe(client, "/topic/kept", **durable).publish("/topic/kept", b"c")
        self.assertEqual(client.receive().body, b"c")

    def test_a_durable_subscription_outlives_its_connection_by_default(self):
        for destination in ("/topic/default", "/exchange/amq.direct/default"):
            subscribe(self.connect(), destination, durable="true").call("DISCONNECT", {})
            self.send(destination, "a")
            self.assertEqual(subscribe(self.connect(3), destination, durable="true").receive().body, b"a")

    def test_a_durable_subscription_expires_by_its_header_a_policy_or_after_a_week(self):
        def expiry(queue):
            return self.cluster.cli("queue", "describe", queue, "--json").replace(" ", "")

        week, month = 7 * 86_400_000, 30 * 86_400_000
        subscribe(self.connect(), "/topic/a", durable="true", x_queue_name="expiring-default")
        subscribe(self.connect(), "/topic/a", durable="true", x_queue_name="expiring-own", x_expires=week)
        self.assertIn(f'"expires_ms":{week}', expiry("expiring-default"))
        policy = {"pattern": "^expiring-", "definition": {"expires": month}}
        self.expect(201, self.http.put("/api/policies/%2F/month", policy))
        eventually("the policy applies", lambda: f'"expires_ms":{month}' in expiry("expiring-default"))
        self.assertIn(f'"expires_ms":{week}', expiry("expiring-own"))

    def test_a_durable_subscription_accepts_an_existing_queue_as_it_is(self):
        self.declare("imported", {"x-max-length": 5})
        client = subscribe(self.connect(), "/topic/imported", durable="true", x_queue_name="imported")
        self.send("/topic/imported", "a")
        self.assertEqual(client.receive().body, b"a")
        self.assertNotIn("x-expires", self.expect(200, self.http.get("/api/queues/%2F/imported"))["arguments"])

    def test_an_auto_delete_queue_ends_with_its_subscriber(self):
        client = subscribe(self.connect(), "/queue/brief", auto_delete="true")
        self.send("/queue/brief", "a")
        self.assertEqual((client.receive().body, self.exists("brief")), (b"a", True))
        client.close()
        eventually("the queue is deleted", lambda: not self.exists("brief"))

    def test_a_temporary_queue_receives_replies(self):
        server, client = subscribe(self.connect(), "/queue/rpc"), self.connect(3)
        for letter in "ab":
            client.send("SEND", {"destination": "/queue/rpc", "reply-to": "/temp-queue/t"})
            self.send(server.receive().headers["reply-to"], letter)
            got = client.receive()
            self.assertEqual(got.headers["subscription"], "/temp-queue/t")
            self.assertEqual(got.body, letter.encode())

    def test_a_stream_is_read_from_an_offset(self):
        self.declare("log", {"x-queue-type": "stream"})
        self.send("/amq/queue/log", "abc")
        got = take(subscribe(self.connect(), "/amq/queue/log", x_stream_offset="offset=1"), 2)
        self.assertEqual((bodies(got), got[1].headers["x-stream-offset"]), (b"bc", "2"))

    def test_frames_that_arrive_before_the_socket_closes_take_effect(self):
        client = self.connect()
        for number in range(200):
            client.send("SEND", {"destination": "/queue/hasty"}, bytes([number]))
        client.close()
        got = take(subscribe(self.connect(2), "/queue/hasty"), 200)
        self.assertEqual(bodies(got), bytes(range(200)))

    def test_a_transaction_acks_only_what_it_could_forward(self):
        self.declare("tx-out", {"x-max-length": 1, "x-overflow": "reject-publish"})
        self.send("/queue/tx-in", "ab")
        client = subscribe(self.connect(), "/queue/tx-in", ack="client-individual")
        (first, second), within = take(client, 2), {"transaction": "t"}

        def forward(message, end):
            client.send("BEGIN", within)
            client.send("ACK", {"id": message.headers["ack"], **within})
            client.send("SEND", {"destination": "/queue/tx-out", **within}, message.body)
            client.call(end, within)

        forward(second, "ABORT")
        forward(first, "COMMIT")
        with self.refused("not confirmed"):
            forward(second, "COMMIT")
        self.assertEqual(subscribe(self.connect(), "/queue/tx-in").receive().body, b"b")
        self.assertEqual(subscribe(self.connect(), "/queue/tx-out").receive().body, b"a")

    def test_a_refused_message_fails_only_a_client_that_asks_for_a_receipt(self):
        self.declare("full", {"x-max-length": 1, "x-overflow": "reject-publish"})
        self.send("/queue/full", "a")
        client = subscribe(self.connect(), "/topic/alive")
        for _ in range(3):
            client.send("SEND", {"destination": "/queue/full"})
            client.send("SEND", {"destination": "/topic/alive"}, b"yes")
            self.assertEqual(client.receive().body, b"yes")
        with self.refused("not confirmed"):
            client.call("DISCONNECT", {})

    def test_an_ack_from_an_earlier_connection_settles_nothing(self):
        self.send("/queue/stale", "a")
        earlier = subscribe(self.connect(), "/queue/stale", ack="client")
        stale = {"id": earlier.receive().headers["ack"]}
        earlier.close()
        later = subscribe(self.connect(), "/queue/stale", ack="client")
        later.receive()
        later.send("ACK", stale)
        later.publish("/queue/stale", b"b")
        with self.refused("does not hold"):
            later.call("ACK", stale)
        self.assertCountEqual(bodies(take(subscribe(self.connect(), "/queue/stale"), 2)), b"ab")

    def test_a_consumer_timeout_and_a_deleted_queue_are_errors(self):
        self.send("/queue/ends", "a")
        with self.refused("consumer-timeout"):
            take(subscribe(self.connect(), "/queue/ends", ack="client", x_consumer_timeout=1), 2)
        client = subscribe(self.connect(), "/queue/ends")
        self.assertEqual(client.receive().body, b"a")
        self.expect(204, self.http.delete("/api/queues/%2F/ends"))
        with self.refused("NOT_FOUND"):
            client.receive()

    def test_a_topic_subscriber_that_lags_holds_up_nobody_and_gets_everything(self):
        slow, other = self.connect(), subscribe(self.connect(), "/topic/flood")
        subscribe(slow, "/topic/flood", ack="client", prefetch_count=1)
        # That is more than the 64 MiB that may wait in memory.
        numbers = range(80)
        for number in numbers:
            other.publish("/topic/flood", bytes([number]) + bytes(1 << 20))
            self.assertEqual(other.receive().body[0], number)
        for number in numbers:
            message = slow.receive()
            self.assertEqual(message.body[0], number)
            slow.send("ACK", {"id": message.headers["ack"]})

    def test_a_bad_frame_closes_only_its_connection(self):
        bystander = subscribe(self.connect(), "/topic/calm")
        for command, headers, reason in (
            ("PUBLISH", {}, "not a STOMP command"),
            ("CONNECT", {}, "already"),
            ("SEND", {}, "destination"),
            ("SEND", {"destination": "/exchange/missing"}, "NOT_FOUND"),
            ("SEND", {"destination": "/topic/calm", "content-length": 17 << 20}, "TOO_LARGE"),
            ("SEND", {"destination": "/topic/calm", "user-id": "other"}, "user_id property"),
            ("SUBSCRIBE", {"destination": "/amq/queue/missing", "id": "s"}, "NOT_FOUND"),
            ("SUBSCRIBE", {"destination": "/topic/calm", "id": "s" * 256}, "255"),
            ("COMMIT", {"transaction": "t"}, "not open"),
        ):
            with self.subTest(reason), self.refused(reason):
                self.connect().call(command, headers)
        self.send("/topic/calm", "a")
        self.assertEqual(bystander.receive().body, b"a")

    def test_permissions_are_checked_at_each_use_and_when_they_change(self):
        login = ("reader", "password")
        self.cluster.add_user(*login, pattern="amq\\.topic|own.*")

        def permit(keys):
            body = {"exchange": "amq.topic", "write": keys, "read": keys}
            self.assertLess(self.http.put("/api/topic-permissions/%2F/reader", body).status, 300)

        permit("^own")
        for options in ({"login": ("reader", "wrong")}, {"login": login, "vhost": "missing"}):
            with self.assertRaises(StompError):
                self.connect(**options)
        for destination in ("/queue/secret", "/topic/#", "/exchange/amq.direct/own"):
            for command in ("SEND", "SUBSCRIBE"):
                with self.subTest(command + destination), self.refused("ACCESS_REFUSED"):
                    self.connect(login=login).call(command, {"destination": destination, "id": 1})
        self.assertFalse(self.exists("secret"))
        clients = [
            subscribe(self.connect(login=login), "/topic/own", **headers)
            for headers in ({}, {"x-queue-name": "own"})
        ]
        self.send("/topic/own", "a")
        self.assertEqual(bodies(client.receive() for client in clients), b"aa")
        permit("^other")
        for client in clients:
            with self.refused("ACCESS_REFUSED"):
                client.receive()


class Failover(StompTest):
    def test_clients_of_other_brokers_lose_nothing_whichever_broker_dies(self):
        for victim in (1, 2, 3):
            reader, writer = (self.connect(other) for other in (1, 2, 3) if other != victim)
            destinations = (f"/queue/{self.queue_led_by(victim)}", f"/topic/failover{victim}")
            for destination in destinations:
                reader.subscribe(destination, "client-individual")
                writer.publish(destination, b"held")
            held = take(reader, 2)
            for number in range(100):
                if number == 50:
                    killed = self.cluster.kill(victim)
                for destination in destinations:
                    writer.send("SEND", {"destination": destination}, bytes([number]))
            writer.call("DISCONNECT", {})
            for message in held:
                reader.call("ACK", {"id": message.headers["ack"]})
            got = take(reader, 200)
            for destination in destinations:
                own = (frame for frame in got if frame.headers["subscription"] == destination)
                self.assertEqual(bodies(own), bytes(range(100)), destination)
            self.cluster.wait_for_restart(killed)
            eventually("all replicas are in sync", self.is_healthy)

    def queue_led_by(self, broker):
        for number in range(50):
            queue = f"led-{broker}-{number}"
            self.declare(queue, {})
            described = json.loads(self.cluster.cli("queue", "describe", queue, "--json"))
            if described["leader"] == broker:
                return queue
        raise AssertionError(f"broker {broker} leads no new queue")

    def is_healthy(self):
        try:
            return self.cluster.cli("cluster", "status", "--check")
        except AssertionError:
            return False

""".NET and Java frameworks: what each checks, declares and asks the HTTP API when it starts.

The tests replay those steps with pika, as read in the source of the frameworks, which do not run
here. The expected answers are those of RabbitMQ 4.2.
"""

import pika
from harness import ClusterTest, eventually, segment

QUORUM = {"x-queue-type": "quorum"}
DIRECT_REPLY_TO = "amq.rabbitmq.reply-to"
DELAY_LEVELS = 28
DELAY_DELIVERY = "nsb.v2.delay-delivery"


def release(version):
    """Parses a version as .NET's `Version` does, which allows only numbers and dots."""
    return tuple(int(part) for part in version.split("."))


def delay_level(level):
    return f"nsb.v2.delay-level-{level:02}"


class Frameworks(ClusterTest):
    def setUp(self):
        self.connection = pika.BlockingConnection(
            pika.URLParameters(self.cluster.broker(1).amqp_url)
        )
        self.addCleanup(self.connection.close)
        self.server = self.connection._impl.server_properties
        self.channel = self.connection.channel()
        self.channel.confirm_delivery()

    def test_nservicebus_starts_and_delivers_a_delayed_message(self):
        with self.subTest("transport 9 checks the version and declares a stream"):
            stream = {"x-queue-type": "stream"}
            self.channel.queue_declare(
                "nsb.v2.verify-stream-flag-enabled", durable=True, arguments=stream
            )
            self.assertGreaterEqual(release(self.server["version"]), (3, 10, 0))
        with self.subTest("transports 10 and 11 check the version and a feature flag"):
            # .NET's HTTP client sends the password only in answer to a challenge.
            challenge = self.http.anonymous().get("/api/overview")
            self.expect(401, challenge)
            self.assertRegex(challenge.headers.get("WWW-Authenticate", ""), "^Basic ")
            overview = self.api("overview")
            self.assert_fields(overview, rabbitmq_version=str, disable_stats=bool)
            self.assertGreaterEqual(release(overview["rabbitmq_version"]), (4, 0, 0))
            flags = {flag["name"]: flag["state"] for flag in self.api("feature-flags")}
            self.assertEqual(flags.get("stream_queue"), "enabled")

        self.declare_delay_levels()
        for address in ("Sales.Orders", "Sales.Billing", "error"):
            self.declare_bound(address, address, "fanout", arguments=QUORUM)
        self.channel.exchange_bind("Sales.Orders", DELAY_DELIVERY, "#.Sales.Orders")

        with self.subTest("transport 11 raises the delivery limit"):
            self.replace_delivery_limit("Sales.Orders", r"^Sales\.Orders$", 100_000, 100_000)
        with self.subTest("transport 10.0 removes the delivery limit"):
            self.replace_delivery_limit("Sales.Billing", "Sales.Billing", -1, "unlimited")
        with self.subTest("ServiceControl lists queues and bindings"):
            page = self.api("queues/%2F/?page=1&page_size=500")
            self.assert_fields(page, items=list, page=int, page_count=int)
            for path in ("queues/%2F/error/bindings", "exchanges/%2F/error/bindings/source"):
                binding = self.api(path)[0]
                self.assert_fields(binding, source=str, destination=str, destination_type=str)
                self.assert_fields(binding, routing_key=str, properties_key=str)

        # The routing key starts with the delay in seconds, one binary digit for each level.
        one_second = ".".join(f"{1:0{DELAY_LEVELS}b}")
        self.send(delay_level(0), f"{one_second}.Sales.Orders")
        self.receive("Sales.Orders", prefetch=6, consumer_tag="host - Sales.Orders")

    def test_masstransit_starts_and_publishes_through_two_exchanges(self):
        bus = "host_Shop_bus_yryoyyfb"
        self.channel.exchange_declare(bus, "fanout", auto_delete=True)
        self.channel.queue_declare(bus, auto_delete=True, arguments={"x-expires": 60_000})
        self.channel.queue_bind(bus, bus, "")
        self.declare_bound("submit-order", "submit-order", "fanout")
        self.channel.exchange_declare("Shop.Contracts:SubmitOrder", "fanout", durable=True)
        self.channel.exchange_bind("submit-order", "Shop.Contracts:SubmitOrder", "")

        self.send("Shop.Contracts:SubmitOrder", "")
        self.receive("submit-order", prefetch=16)

        with self.subTest("the test harness creates a virtual host and lists its contents"):
            self.expect(201, self.http.put("/api/vhosts/harness", {}))
            self.assertEqual(self.api("queues/harness"), [])
            self.assertIn("amq.direct", self.names("exchanges/harness"))

    def test_spring_amqp_starts_and_replies_directly(self):
        anonymous = "spring.gen-Zm9v_YmFy"
        local = {"x-queue-leader-locator": "client-local"}
        self.channel.queue_declare(anonymous, exclusive=True, auto_delete=True, arguments=local)
        self.declare_bound("quotes", "pricing", "direct", "quote")
        self.channel.queue_declare("quotes", passive=True)
        # RabbitTemplate falls back to temporary reply queues if this declaration fails.
        self.channel.queue_declare(DIRECT_REPLY_TO, passive=True)

        replies = []
        self.channel.basic_consume(
            DIRECT_REPLY_TO, lambda *delivery: replies.append(delivery[-1]), auto_ack=True
        )
        self.send("pricing", "quote", reply_to=DIRECT_REPLY_TO)
        request = self.receive("quotes", prefetch=250)
        self.channel.basic_publish("", request.reply_to, b"reply")
        eventually("the reply arrives", lambda: self.connection.process_data_events() or replies)
        self.assertEqual(replies, [b"reply"])

        with self.subTest("LocalizedQueueConnectionFactory finds the queue's node"):
            self.assertIn(self.api("queues/%2F/quotes")["node"], self.names("nodes"))
        with self.subTest("the JUnit extension checks that the broker is alive"):
            self.assertEqual(self.api("aliveness-test/%2F"), {"status": "ok"})

    def test_spring_cloud_stream_starts_and_cleans_up(self):
        exchange, queue = "binder.ticks.0", "binder.ticks.0.group"
        self.declare_bound(f"{queue}.dlq", "DLX", "direct", queue)
        dead_letters = {"x-dead-letter-exchange": "DLX", "x-dead-letter-routing-key": queue}
        self.declare_bound(queue, exchange, "topic", "#", arguments=dead_letters)
        self.channel.queue_declare(queue, passive=True)
        # The binder's health check is Spring Boot's, which reports this property.
        self.assertIsInstance(self.server["version"], str)

        self.send(exchange, exchange)
        self.receive(queue, prefetch=1)

        # The cleaner ends both lists with a slash, and refuses to delete a queue with consumers.
        def consumers():
            queues = self.api("queues/%2F/")
            return {q["name"]: q.get("consumers") for q in queues if q["name"].startswith(queue)}

        eventually("the queues are unused", lambda: consumers() == {queue: 0, f"{queue}.dlq": 0})
        self.assertIn(exchange, self.names("exchanges/%2F/"))
        (binding,) = self.api(f"exchanges/%2F/{exchange}/bindings/source")
        self.assertEqual((binding["destination_type"], binding["destination"]), ("queue", queue))
        self.assertEqual(self.api(f"exchanges/%2F/{exchange}/bindings/destination"), [])
        for path in (f"queues/%2F/{queue}.dlq", f"queues/%2F/{queue}", f"exchanges/%2F/{exchange}"):
            self.expect(204, self.http.delete(f"/api/{path}"))

    def test_easynetq_starts_and_its_management_client_reads_the_topology(self):
        message_type = "Shop.OrderPlaced, Shop"
        queue = f"{message_type}_billing"
        self.declare_bound(queue, message_type, "topic", "#")
        self.declare_bound("EasyNetQ_Default_Error_Queue", "ErrorExchange_", "direct")

        self.send(message_type, "", type=message_type)
        self.assertEqual(self.receive(queue, prefetch=50).type, message_type)

        # The client accepts a missing field, but not null or a fraction in place of an integer.
        overview = self.api("overview")
        self.assert_fields(overview, management_version=str, rabbitmq_version=str, node=str)
        self.assert_fields(overview, exchange_types=list, listeners=list)
        self.assert_fields(overview, message_stats=dict, queue_totals=dict, object_totals=dict)
        path = f"queues/%2F/{segment(queue)}"
        eventually("the queue has statistics", lambda: "messages" in self.api(path))
        details = self.api(path)
        self.assertIn(details["type"], ("classic", "quorum", "stream"))
        self.assert_fields(details, durable=bool, exclusive=bool, auto_delete=bool, arguments=dict)
        self.assert_fields(details, messages=int, messages_ready=int, consumers=int)
        with self.subTest("nodes"):
            (node,) = self.api("nodes")
            self.assert_fields(node, name=str, type=str, running=bool, mem_used=int, uptime=int)
            self.assert_fields(node, proc_used=int, proc_total=int, run_queue=int)
        with self.subTest("connections"):
            for connection in eventually("a connection shows", lambda: self.api("connections")):
                for name in ("recv_oct", "send_oct", "channels", "port", "peer_port", "timeout"):
                    self.assertIsInstance(connection.get(name, 0), int, name)

    def test_wolverine_starts_and_dead_letters_a_failed_message(self):
        failed = "wolverine-dead-letter-queue"
        self.declare_bound(failed, failed, "fanout", failed)
        responses = "wolverine.response.5f0c7a52-8d1e-4b6a-9c3f-2e7d41b0a9c8"
        self.channel.queue_declare(responses, durable=True, auto_delete=True)
        dead_letters = {"x-dead-letter-exchange": failed}
        self.channel.queue_declare("incoming", durable=True, arguments=dead_letters)
        self.channel.queue_declare("incoming", passive=True)

        self.send("", "incoming")
        self.receive("incoming", prefetch=100, reject=True)
        (death,) = self.receive(failed, prefetch=100).headers["x-death"]
        self.assertEqual((death["queue"], death["reason"]), ("incoming", "rejected"))

    def test_rebus_starts_and_publishes_to_a_subscriber(self):
        topic = "Shop.OrderShipped, Shop"
        self.channel.exchange_declare("RebusTopics", "topic", durable=True)
        # Rebus still sends this argument of RabbitMQ 2, which later versions ignore.
        mirrored = {"x-ha-policy": "all"}
        self.declare_bound("shipping", "RebusDirect", "direct", "shipping", arguments=mirrored)
        self.channel.queue_declare("shipping", passive=True)
        self.channel.exchange_declare("RebusTopics", passive=True)
        self.channel.queue_bind("shipping", "RebusTopics", topic)

        self.send("RebusTopics", topic)
        self.receive("shipping", prefetch=50)

    def declare_delay_levels(self):
        """Level n holds a message for 2^n seconds if bit n of its delay is set, or passes it on."""
        self.channel.exchange_declare(DELAY_DELIVERY, "topic", durable=True)
        below = DELAY_DELIVERY
        for level in range(DELAY_LEVELS):
            name, higher_bits = delay_level(level), "*." * (DELAY_LEVELS - 1 - level)
            arguments = {
                **QUORUM,
                "x-dead-letter-strategy": "at-least-once",
                "x-overflow": "reject-publish",
                "x-message-ttl": 2**level * 1000,
                "x-dead-letter-exchange": below,
            }
            self.declare_bound(name, name, "topic", f"{higher_bits}1.#", arguments=arguments)
            self.channel.exchange_bind(below, name, f"{higher_bits}0.#")
            below = name

    def replace_delivery_limit(self, queue, pattern, limit, shown_as):
        """Sets the policy as NServiceBus's first start does, and checks what its second reads."""
        path, name = f"queues/%2F/{queue}", f"nsb.{queue}.delivery-limit"
        # NServiceBus waits for this field for a minute.
        eventually(
            "the effective policy shows",
            lambda: self.api(path).get("effective_policy_definition") is not None,
        )
        before = self.api(path)
        self.assertEqual((before["type"], before["arguments"]), ("quorum", QUORUM))
        self.assertEqual(before["effective_policy_definition"], {})
        self.assertFalse(before.get("policy"))

        definition = {"delivery-limit": limit}
        policy = {"pattern": pattern, "apply-to": "quorum_queues", "definition": definition}
        self.expect(201, self.http.put(f"/api/policies/%2F/{name}", {**policy, "priority": 0}))
        eventually("the policy applies", lambda: self.api(path).get("policy") == name)
        after = self.api(path)
        self.assertEqual(after["effective_policy_definition"], definition)
        self.assertEqual(after.get("delivery_limit"), shown_as)
        # Without the field, NServiceBus assumes RabbitMQ 3 and sets no policy.
        self.assertIn(before.get("delivery_limit"), (20, "unlimited"))

    def declare_bound(self, queue, exchange, kind, key="", arguments=None):
        """Declares a durable queue and a durable exchange, and binds them."""
        self.channel.exchange_declare(exchange, kind, durable=True)
        self.channel.queue_declare(queue, durable=True, arguments=arguments)
        self.channel.queue_bind(queue, exchange, key)

    def send(self, exchange, key, **properties):
        persistent = pika.BasicProperties(delivery_mode=2, **properties)
        self.channel.basic_publish(exchange, key, self.id().encode(), persistent, mandatory=True)

    def receive(self, queue, prefetch, consumer_tag=None, reject=False):
        """Consumes and settles the message of `send`, and returns its properties."""
        deliveries = []
        with self.connection.channel() as channel:
            channel.basic_qos(prefetch_count=prefetch)
            channel.basic_consume(
                queue, lambda _, *delivery: deliveries.append(delivery), consumer_tag=consumer_tag
            )
            eventually(
                f"{queue} delivers", lambda: self.connection.process_data_events() or deliveries
            )
            ((method, properties, body),) = deliveries
            if reject:
                channel.basic_nack(method.delivery_tag, requeue=False)
            else:
                channel.basic_ack(method.delivery_tag)
        self.assertEqual(body.decode(), self.id())
        return properties

    def api(self, path):
        return self.expect(200, self.http.get(f"/api/{path}"))

    def names(self, path):
        return [item["name"] for item in self.api(path)]

    def assert_fields(self, item, **types):
        self.assertEqual({name: type(item.get(name)) for name in types}, types)

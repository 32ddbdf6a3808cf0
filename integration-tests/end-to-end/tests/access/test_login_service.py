"""HTTP logins. With RABBITMQ_PREFIX, a real RabbitMQ must pass the tests of `SameAsRabbitMq` too."""

import os
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from unittest.mock import patch

import pika
from harness import TIMEOUT_SECONDS, Http, eventually, rabbitmq, run_cli
from harness.login_service import KINDS, PASSWORD, LoginService
from harness.mqtt_client import MqttClient
from harness.server import Server
from harness.stomp_client import StompClient, StompError

ANN = ("ann", PASSWORD)
REFUSED_LOGINS = [("ann", "wrong"), ("stranger", PASSWORD)]
COMMON = {"username": "ann", "vhost": "/", "tags": "management fleet"}
VARIABLES = {"variable_map.username": "ann", "variable_map.vhost": "/"}


class ServiceTest(unittest.TestCase):
    settings = ""

    @classmethod
    def setUpClass(cls):
        cls.service = cls.enterClassContext(closing(LoginService()))
        cls.amqp_port, cls.mqtt_port, cls.stomp_port = cls.start_broker()

    @classmethod
    def start_broker(cls):
        paths = "".join(f'{kind}-path = "{cls.service.url(kind)}"\n' for kind in KINDS)
        config = f"[login-service]\nplaintext = true\n{paths}{cls.settings}"
        listeners = ["mqtt", "stomp", "admin"]
        server = Server(listeners=listeners, admin=("admin", "crocus"), config=config)
        cls.server = cls.enterClassContext(server)
        return map(server.port, ["amqp", "mqtt", "stomp"])

    def amqp(self, login=ANN):
        credentials = pika.PlainCredentials(*login)
        address = pika.ConnectionParameters("127.0.0.1", self.amqp_port, credentials=credentials)
        channel = self.enterContext(pika.BlockingConnection(address)).channel()
        channel.confirm_delivery()
        return channel

    def mqtt(self, client_id, login=ANN):
        client = MqttClient(f"mqtt://127.0.0.1:{self.mqtt_port}", client_id, True, login)
        return self.enterContext(closing(client))

    def change(self, **settings):
        for name, value in settings.items():
            self.addCleanup(setattr, self.service, name, getattr(self.service, name))
            setattr(self.service, name, value)

    def stomp(self, login=ANN):
        client = StompClient(f"stomp://127.0.0.1:{self.stomp_port}", login)
        return self.enterContext(closing(client))


class SameAsRabbitMq(ServiceTest):
    def assert_asked(self, resource, name, permission, **others):
        request = {**COMMON, "resource": resource, "name": name, "permission": permission, **others}
        kind = "topic" if resource == "topic" else "resource"
        self.assertIn((kind, request), self.service.requests)

    def test_amqp(self):
        channel = self.amqp()
        channel.queue_declare("jobs", durable=True)
        channel.queue_bind("jobs", "amq.topic", "a.#")
        channel.basic_publish("amq.topic", "a.b", "first")
        channel.basic_publish("", "jobs", "second")
        self.assertEqual(channel.basic_get("jobs", True)[2], b"first")
        self.assertIn(("user", {"username": "ann", "password": PASSWORD}), self.service.requests)
        self.assertIn(("vhost", {**COMMON, "ip": "127.0.0.1"}), self.service.requests)
        for permission in ("configure", "write", "read"):
            self.assert_asked("queue", "jobs", permission)
        self.assert_asked("exchange", "amq.default", "write")
        self.assert_asked("topic", "amq.topic", "read", routing_key="a.#", **VARIABLES)
        self.assert_asked("topic", "amq.topic", "write", routing_key="a.b", **VARIABLES)
        with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "403"):
            channel.queue_declare("secret", durable=True)
        with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "403"):
            self.amqp().basic_publish("amq.topic", "a.secret", "")
        for login, code in zip(REFUSED_LOGINS, ["403", "530"], strict=True):
            with self.assertRaisesRegex(pika.exceptions.AMQPConnectionError, code):
                self.amqp(login)

    def test_mqtt(self):
        device = self.mqtt("pump")
        device.subscribe("m/+")
        self.assertTrue(device.publish("m/1", "on"))
        self.assertEqual(device.receive().payload, b"on")
        login = {"username": "ann", "password": PASSWORD, "vhost": "/", "client_id": "pump"}
        self.assertIn(("user", login), self.service.requests)
        self.assert_asked("queue", "mqtt-subscription-pumpqos1", "configure", client_id="pump")
        self.assert_asked("exchange", "amq.topic", "write", client_id="pump")
        variables = {**VARIABLES, "variable_map.client_id": "pump"}
        self.assert_asked("topic", "amq.topic", "read", routing_key="m.*", **variables)
        self.assert_asked("topic", "amq.topic", "write", routing_key="m.1", **variables)
        self.assertFalse(device.try_subscribe("secret/#"))
        for login, code in zip(REFUSED_LOGINS, ["0x86", "0x87"], strict=True):
            with self.assertRaisesRegex(ConnectionError, code):
                self.mqtt("other", login)

    def test_stomp(self):
        client = self.stomp()
        client.subscribe("/topic/s.*")
        client.publish("/topic/s.1", b"news")
        self.assertEqual(client.receive().body, b"news")
        self.assert_asked("topic", "amq.topic", "read", routing_key="s.*", **VARIABLES)
        self.assert_asked("topic", "amq.topic", "write", routing_key="s.1", **VARIABLES)
        self.assertRaises(StompError, client.publish, "/topic/secret", b"news")
        for login in REFUSED_LOGINS:
            self.assertRaises(StompError, self.stomp, login)

    def test_a_login_in_the_url_is_sent_as_basic_authentication(self):
        self.amqp()
        self.assertEqual(self.service.logins, {"broker:key"})

    def test_a_service_may_refuse_by_status(self):
        for status in (401, 403, 404):
            self.change(denial_status=status)
            with self.assertRaisesRegex(ConnectionError, "0x86"):
                self.mqtt("other", (f"user-{status}", "wrong"))
            self.assertFalse(self.mqtt(f"device-{status}").try_subscribe("secret/#"))

    def test_a_slow_service_still_decides(self):
        self.change(delay=0.4)
        device = self.mqtt("patient")
        device.subscribe("p")
        self.assertFalse(device.try_subscribe("secret/#"))

    def test_another_user_gets_no_session_whose_queue_is_denied(self):
        with closing(self.mqtt("phone-of-ann")) as device:
            device.subscribe("letters")
        self.assertTrue(self.mqtt("postman").publish("letters", "private"))
        with self.assertRaises(ConnectionError):
            self.mqtt("phone-of-ann", ("bob", PASSWORD))
        self.assertEqual(self.mqtt("phone-of-ann").receive().payload, b"private")


@unittest.skipUnless(rabbitmq.PREFIX, "RABBITMQ_PREFIX is not set")
class OnRabbitMq(SameAsRabbitMq):
    @classmethod
    def start_broker(cls):
        paths = "".join(f"auth_http.{kind}_path = {cls.service.url(kind)}\n" for kind in KINDS)
        server = rabbitmq.RabbitMq("auth_backend_http", config=f"auth_backends.1 = http\n{paths}")
        cls.addClassCleanup(server.close)
        return server.amqp_port, server.mqtt_port, server.stomp_port


class TroubledService(ServiceTest):
    settings = 'http-method = "get"\ntimeout = "60s"'

    def test_an_outage_is_temporary_and_spares_what_was_allowed(self):
        device = self.mqtt("valve")
        device.subscribe("v")
        self.assertTrue(device.publish("v", "before"))
        self.service.failing.update(KINDS)
        self.addCleanup(self.service.failing.clear)
        with self.assertRaisesRegex(ConnectionError, "0x88"):
            self.mqtt("late")
        self.assertTrue(device.publish("v", "during"))
        self.assertEqual([device.receive().payload for _ in range(2)], [b"before", b"during"])
        self.assertNotIn("sesame", self.server.log.read_text())

    def test_a_slow_answer_delays_only_its_connection(self):
        def slow_requests():
            return [it for _, it in self.service.requests if "slow" in it.get("name", "")]

        with ThreadPoolExecutor(8) as pool:
            waiting = [pool.submit(self.amqp().queue_declare, f"slow-{n}") for n in range(8)]
            eventually("all wait for the service", lambda: len(slow_requests()) == 8)
            self.amqp().queue_declare("quick")
            self.assertFalse(any(it.done() for it in waiting))
            self.service.released.set()
            for declaration in waiting:
                declaration.result(TIMEOUT_SECONDS)


class ServiceForSlashes(ServiceTest):
    def test_a_service_that_fails_on_dots_lets_slashes_reach_queues(self):
        self.mqtt("bystander").subscribe("unrelated")
        channel = self.amqp()
        channel.queue_declare("reports", durable=True)
        channel.queue_bind("reports", "amq.topic", "reports/daily")
        self.change(slashless_status=503)
        channel.basic_publish("amq.topic", "reports/daily", "sums")
        self.assertEqual(channel.basic_get("reports", True)[2], b"sums")

    def test_a_key_costs_two_questions(self):
        gauge = self.mqtt("gauge")
        gauge.subscribe("level/#")
        self.amqp().basic_publish("amq.topic", "level/tank", "full")
        self.assertEqual(gauge.receive().payload, b"full")
        self.change(denied={"level."})
        with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "403"):
            self.amqp().basic_publish("amq.topic", "level/well", "dry")
        keys = [it.get("routing_key", "") for _, it in self.service.requests]
        asked = [key for key in keys if key.endswith(("tank", "well"))]
        self.assertEqual(asked, ["level/tank", "level.tank", "level/well", "level.well"])

    def test_a_denied_dotted_key_is_not_asked_again_without_a_subscriber(self):
        self.mqtt("bystander").subscribe("unrelated")
        self.change(denied={"logs.", "later"})
        channel = self.amqp()
        channel.basic_publish("amq.topic", "logs/daily", "first")
        # A later denial that has expired shows that the earlier one has too.
        self.assertFalse(self.mqtt("probe").try_subscribe("later"))
        self.change(denied={"logs."})
        eventually("the denials have expired", lambda: self.mqtt("probe").try_subscribe("later"))
        channel.basic_publish("amq.topic", "logs/daily", "second")
        keys = [it.get("routing_key") for _, it in self.service.requests]
        self.assertEqual(keys.count("logs.daily"), 1)

    def test_an_error_about_the_dotted_key_is_an_outage(self):
        self.mqtt("valve").subscribe("cmd/#")
        for status in (500, 503):
            self.change(slashless_status=status)
            with self.assertRaisesRegex(pika.exceptions.ConnectionClosedByBroker, "541"):
                self.amqp().basic_publish("amq.topic", f"cmd/{status}", "open")


class Revocations(ServiceTest):
    settings = 'cache-ttl = "1s"'

    def once_allowed(self, client_id, topic):
        """A client without subscriptions, because the broker disconnects one whose own are revoked."""
        client = self.mqtt(client_id)
        client.subscribe(topic)
        client.unsubscribe(topic)
        return client

    def revoke(self, topic, **settings):
        """Returns once the allow for `topic` has expired. An answer that was given later shows that."""
        probe = self.once_allowed(f"probe-{topic}", f"probe/{topic}")

        def is_denied():
            try:
                return not probe.try_subscribe(f"probe/{topic}")
            except ConnectionError as error:
                self.assertIn("0x87", str(error))
                return True

        self.change(denied={topic}, denial_status=200)
        eventually("the answers have expired", is_denied)
        self.change(**settings)

    def test_a_slow_denial_grants_no_subscription(self):
        device = self.once_allowed("patient", "tides")
        self.revoke("tides", delay=0.6)
        self.assertFalse(device.try_subscribe("tides"))

    def test_a_403_denies_and_keeps_the_session(self):
        with closing(self.mqtt("kept")) as device:
            device.subscribe("rain")
        self.assertTrue(self.mqtt("cloud").publish("rain", "drop"))
        self.revoke("rain", denial_status=403)
        with self.assertRaisesRegex(ConnectionError, "0x87"):
            self.mqtt("kept")
        self.change(denied=set())

        def resume():
            with suppress(ConnectionError):
                return self.mqtt("kept")

        self.assertEqual(eventually("it resumes", resume).receive().payload, b"drop")

    def test_a_404_leaves_an_expired_allow_its_grace(self):
        device = self.once_allowed("deployed", "wind")
        self.revoke("wind", denial_status=404)
        self.assertTrue(device.try_subscribe("wind"))
        self.assertFalse(device.try_subscribe("wind/new"))

    def test_failures_of_some_names_keep_no_other_name_out(self):
        for number in range(20):
            with self.assertRaisesRegex(ConnectionError, "0x86"):
                self.mqtt("expired", (f"expired-{number}", "old token"))
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda it: self.mqtt(f"valid-{it}", (f"valid-{it}", PASSWORD)), range(16)))
        self.assertIn("Token expired", self.server.log.read_text())

    def test_an_allowed_dotted_key_outlasts_an_outage(self):
        gauge = self.mqtt("gauge")
        gauge.subscribe("#")
        self.addCleanup(gauge.unsubscribe, "#")
        self.amqp().basic_publish("amq.topic", "state/valve", "closed")
        self.assertEqual(gauge.receive().payload, b"closed")
        self.change(failing={"topic"})

        def renewals():
            return sum(it.get("routing_key") == "state.valve" for _, it in self.service.requests)

        before = renewals()

        def has_outlasted_a_failed_renewal():
            self.amqp().basic_publish("amq.topic", "state/valve", "open")
            self.assertEqual(gauge.receive().payload, b"open")
            return renewals() > before + 1

        eventually("the allow is in its grace", has_outlasted_a_failed_renewal)

    def test_a_slash_evades_no_topic_permission(self):
        valve = self.mqtt("valve")
        valve.subscribe("+/valve")
        self.change(denied={"cmd."})
        with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "403.*only under"):
            self.amqp().basic_publish("amq.topic", "cmd/valve", "open")
        with self.assertRaises(StompError):
            self.stomp().publish("/topic/cmd/valve", b"open")
        channel = self.amqp()
        channel.queue_declare("files", durable=True)
        channel.queue_bind("files", "amq.topic", "cmd/valve")
        channel.basic_publish("amq.topic", "cmd/valve", "over AMQP")
        self.stomp().publish("/topic/cmd/valve", b"over STOMP")
        login = ["--user=ann", "--send-password", f"--connect={self.server.addresses['clients']}"]
        with patch.dict(os.environ, BELLWETHER_PASSWORD=PASSWORD):
            run_cli("publish", "--exchange=amq.topic", "--key=cmd/valve", "native", *login)
        bodies = [channel.basic_get("files", True)[2] for _ in range(3)]
        self.assertEqual(bodies, [b"over AMQP", b"over STOMP", b"native"])
        channel.basic_publish("amq.topic", "state/valve", "permitted")
        self.assertEqual(valve.receive().payload, b"permitted")
        self.assertRegex(self.server.log.read_text(), r"copy to the subscribers.*\^cmd\\+\.valve\$")
        metrics = Http(f"http://{self.server.addresses['admin']}").get("/metrics").body
        self.assertIn(b"\nbellwether_topic_withheld_messages_total 3\n", metrics)

"""MQTT sessions and retained messages as an operator sees them, and the stream that stores them."""

import json
import select
import subprocess
from contextlib import closing
from typing import Any
from urllib.parse import urlsplit

import pika
from harness import (
    REPOSITORY,
    TIMEOUT_SECONDS,
    Cluster,
    ClusterTest,
    Http,
    binary,
    eventually,
    segment,
)
from harness.browser import BrowserTest
from harness.mqtt_client import MqttClient
from harness.stomp_client import StompClient, StompError

LOG = "amq.bellwether.topics"
MARKUP = "<img src=x onerror=alert(1)>"
FIXTURE = REPOSITORY / "management/backup/fixtures/sessions-format-1.backup"


class SessionTest(ClusterTest):
    """Each test has a virtual host of its own."""

    def setUp(self) -> None:
        self.vhost = self._testMethodName
        self.add_vhost()

    def add_vhost(self) -> None:
        self.expect(201, self.http.put(f"/api/vhosts/{self.vhost}", {}))

    def connect(self, client_id: str, persistent: bool = False, url: str = "") -> MqttClient:
        url = url or self.cluster.broker(1).mqtt_url
        client = MqttClient(url, client_id, persistent, (f"{self.vhost}:guest", "guest"))
        self.addCleanup(client.close)
        return client

    def leave_session(self, client_id: str, topic_filter: str = "news/#") -> None:
        client = self.connect(client_id, persistent=True)
        client.subscribe(topic_filter)
        client.close()
        eventually("it is offline", lambda: self.sessions()[client_id]["broker"] is None)

    def retain(self, *topics: str, body: str | bytes = "on") -> None:
        client = self.connect("publisher")
        for topic in topics:
            self.assertTrue(client.publish(topic, body, retain=True))
        client.close()
        eventually("its session has ended", lambda: "publisher" not in self.sessions())

    def cli(self, *arguments: str) -> Any:
        return json.loads(self.cluster.cli(*arguments, "--vhost", self.vhost, "--json"))

    def refusal(self, *arguments: str) -> str:
        where = ["--vhost", self.vhost, "--connect", self.cluster.broker(1).address]
        done = subprocess.run(
            [binary(), *arguments, *where],
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        self.assertIn(done.returncode, (1, 2), (arguments, done.stdout))
        return done.stderr

    def get(self, path: str) -> Any:
        return self.expect(200, self.http.get(f"/api/{path}"))

    def sessions(self) -> dict[str, Any]:
        return {one["client_id"]: one for one in self.cli("session", "list")["items"]}

    def retained(self, *arguments: str) -> list[str]:
        return [one["topic"] for one in self.cli("retained", "list", *arguments)["items"]]


class Operating(SessionTest):
    def test_sessions_are_listed_in_pages_and_deleted(self) -> None:
        self.assertEqual(self.sessions(), {})
        for client_id in ("a", "b/1", "b/2"):
            self.leave_session(client_id)
        self.retain("news/1", "news/2")
        found = self.sessions()["a"]
        self.assertEqual((found["persistent"], found["pending"]), (True, 2))
        self.assertEqual(found["filters"], [{"filter": "news/#", "qos": 1}])
        self.assertIn("offline", self.cluster.cli("session", "list", "--vhost", self.vhost))
        path = f"bellwether/sessions/{self.vhost}"
        first = self.get(f"{path}?filter=b/&limit=1")
        last = self.get(f"{path}?filter=b/&after={first['next']}")
        ids = [one["client_id"] for one in first["items"] + last["items"]]
        self.assertEqual((ids, last["next"]), (["b/1", "b/2"], None))

        self.expect(204, self.http.delete(f"/api/{path}/b%2F1"))
        self.expect(404, self.http.delete(f"/api/{path}/b%2F1"))
        self.assertIn("no session", self.refusal("session", "delete", "b/1"))
        online = self.connect("a", persistent=True)
        self.cli("session", "delete", "a")
        self.assertRaises(ConnectionError, eventually, "it is closed", online.poll)
        self.assertEqual(list(self.sessions()), ["b/2"])
        self.assertFalse(self.connect("a", persistent=True).session_present)

    def test_retained_messages_are_selected_by_filter(self) -> None:
        self.retain("a/1/x", "a/2/x", "a/2/y", "b", body="\x1b[2J")
        self.assertEqual(self.retained("a/+/x"), ["a/1/x", "a/2/x"])
        self.assertEqual(self.retained("--after", "a/1/x", "--limit", "2"), ["a/2/x", "a/2/y"])
        self.assertNotIn("\x1b", self.cluster.cli("retained", "list", "--vhost", self.vhost))
        for invalid in ("", "#/x", "a+"):
            self.assertIn("filter", self.refusal("retained", "delete", invalid))
        self.assertEqual(self.cli("retained", "delete", "a/#")["deleted"], 3)
        subscriber = self.connect("subscriber")
        subscriber.subscribe("#")
        self.assertEqual(subscriber.receive().topic, "b")
        metrics = Http(f"http://{urlsplit(self.cluster.broker(1).metrics_url).netloc}")
        line = f'bellwether_topic_retained_messages{{virtual_host="{self.vhost}"}} 1\n'.encode()
        eventually("the gauge follows", lambda: line in metrics.get("/metrics").body)

    def test_connections_are_listed_and_closed(self) -> None:
        broker = self.cluster.broker(1)
        clients = [self.connect("tcp", True), self.connect("web", url=broker.websocket_url)]
        stomp = StompClient(broker.stomp_url, vhost=self.vhost)
        self.addCleanup(stomp.close)
        listed = self.get(f"vhosts/{self.vhost}/connections")
        protocols = sorted(one["protocol"] for one in listed)
        self.assertEqual(protocols, ["MQTT 5-0", "STOMP 1.2", "Web MQTT 5-0"])
        self.assertIn("mqtt/ws", self.cluster.cli("connection", "list"))
        for one in listed:
            self.expect(204, self.http.delete(f"/api/connections/{segment(one['name'])}"))
        for client in clients:
            self.assertRaises(ConnectionError, eventually, "it is closed", client.poll)
        self.assertRaises(StompError, stomp.receive)
        eventually("only the persistent session stays", lambda: list(self.sessions()) == ["tcp"])

    def test_permissions(self) -> None:
        self.leave_session("a")
        self.retain("news/1")
        sessions = f"/api/bellwether/sessions/{self.vhost}"
        retained = f"/api/bellwether/retained/{self.vhost}"
        cases = [
            ("watcher", "monitoring", "", "", [200, 401, 401, 401]),
            ("reader", "management", ".*", "", [401, 401, 200, 401]),
            ("limited", "management", ".*", ".*", [401, 401, 401, 401]),
            ("writer", "management", ".*", ".*", [401, 401, 200, 200]),
        ]
        for name, tag, read, write, expected in cases:
            self.cluster.add_user(name, "a password", tag, pattern=None)
            rights = {"configure": "", "read": read, "write": write}
            self.expect(201, self.http.put(f"/api/permissions/{self.vhost}/{name}", rights))
            if name == "limited":
                own = {"exchange": "amq.topic", "read": "^own", "write": "^own"}
                self.expect(201, self.http.put(f"/api/topic-permissions/{self.vhost}/{name}", own))
            user = self.http.as_user(name, "a password")
            answers = [user.get(sessions), user.delete(f"{sessions}/a")]
            answers += [user.get(retained), user.delete(f"{retained}/%23")]
            self.assertEqual([answer.status for answer in answers], expected, name)
        self.assertEqual((list(self.sessions()), self.retained()), (["a"], []))
        login = (f"{self.vhost}:writer", "a password")
        self.addCleanup(MqttClient(self.cluster.broker(1).mqtt_url, "w", login=login).close)
        found = self.cli("session", "list", "--filter", "writer")["items"]
        self.assertEqual([(one["client_id"], one["user"]) for one in found], [("w", "writer")])

    def test_topic_log_is_hidden_and_protected(self) -> None:
        self.assertIn("reserved", self.refusal("queue", "declare", LOG))
        self.leave_session("a")
        policy = {"pattern": ".*", "apply-to": "streams", "definition": {"max-length-bytes": 1}}
        self.expect(201, self.http.put(f"/api/policies/{self.vhost}/all", policy))
        self.assertIsNone(self.get(f"queues/{self.vhost}/{LOG}").get("policy"))
        for path in ("queues", "bindings", "definitions", "consumers"):
            self.assertNotIn(LOG, json.dumps(self.get(path)), path)
        file = self.cluster.path / "definitions.json"
        self.cli("backup", str(file))
        self.assertNotIn(LOG, file.read_text())
        for command in (["stream", "read"], ["queue", "purge"], ["queue", "browse"]):
            self.assertIn("reserved", self.refusal(*command, LOG))
        self.refusal("publish", "--queue", LOG, "forged")
        self.cli("queue", "declare", "source")
        self.cli("publish", "--queue", "source", "forged")
        self.assertIn(LOG, self.refusal("queue", "move", "source", LOG))
        parameters = pika.URLParameters(self.cluster.broker(1).amqp_url)
        parameters.virtual_host = self.vhost
        with pika.BlockingConnection(parameters) as connection:
            for attempt in (
                lambda channel: channel.queue_unbind(LOG, "amq.topic", "#"),
                lambda channel: channel.queue_bind(LOG, "amq.direct", "k"),
                lambda channel: channel.basic_consume(LOG, print),
            ):
                with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "403"):
                    attempt(connection.channel())

    def test_deleting_the_log_or_the_virtual_host_is_final(self) -> None:
        for path in (f"/api/queues/{self.vhost}/{LOG}", f"/api/vhosts/{self.vhost}"):
            self.retain("news/1")
            online = self.connect("a", persistent=True)
            self.assertFalse(online.session_present)
            self.expect(204, self.http.delete(path))
            self.assertRaises(ConnectionError, eventually, "it is closed", online.poll)
        self.add_vhost()
        self.assertEqual((self.sessions(), self.retained()), ({}, []))
        self.assertFalse(self.connect("a", persistent=True).session_present)

    def test_cluster_backup_restores_sessions_and_retained_messages(self) -> None:
        self.leave_session("a")
        body = bytes(range(256)) * 2000
        self.retain("news/1", "news/2", "other", body=body)
        backup = self.cluster.path / "all"
        self.cluster.cli("backup", "--all", str(backup))
        new = Cluster(1)
        self.addCleanup(new.close)
        new.cli("restore", "--all", str(backup))
        url = new.broker(1).mqtt_url
        self.assertTrue(self.connect("publisher", url=url).publish("news/3", body))
        resumed = self.connect("a", True, url)
        self.assertTrue(resumed.session_present)
        resumed.subscribe("other")
        for topic in ("news/1", "news/2", "news/3", "other"):
            message = resumed.receive()
            self.assertEqual((message.topic, message.payload), (topic, body))

    def test_restore_adds_only_what_is_missing(self) -> None:
        self.retain("kept", "lost", body="old")
        file = str(self.cluster.path / "one.sessions")
        self.cli("backup", "--sessions", file)
        self.assertIn("exists", self.refusal("backup", "--sessions", file))
        self.retain("kept", body="new")
        self.cli("retained", "delete", "lost")
        self.cli("restore", "--sessions", file, "--dry-run")
        added = [self.cli("restore", "--sessions", file)["added"] for _ in range(2)]
        bodies = [one["preview"] for one in self.cli("retained", "list")["items"]]
        self.assertEqual((added, bodies), ([1, 0], ["new", "old"]))

    def test_backup_of_format_1_opens(self) -> None:
        self.cli("restore", "--sessions", str(FIXTURE))
        self.assertEqual(self.retained(), ["pumps/7/state"])
        self.assertEqual(self.connect("pump-7", persistent=True).receive().payload, b"on")


class Draining(SessionTest):
    brokers = 3

    def test_sessions_outlive_a_drain_and_a_crash(self) -> None:
        def leader() -> int | None:
            return self.cli("queue", "describe", LOG)["leader"]

        self.leave_session("a")
        self.retain("news/1")
        drained = leader()
        self.cluster.cli("cluster", "drain", str(drained))
        successor = eventually("the topic log has moved", lambda: {leader()} - {drained, None})
        self.cluster.wait_for_restart(self.cluster.kill(successor.pop()))
        eventually("the topic log has a leader", leader)
        for broker in self.cluster.brokers:
            page = self.expect(200, broker.http.get(f"/api/bellwether/sessions/{self.vhost}"))
            self.assertEqual([one["pending"] for one in page["items"]], [1])
        self.assertEqual(self.retained(), ["news/1"])


class CappedFailover(SessionTest):
    brokers = 3

    def test_a_rejecting_cap_stays_exact_through_a_failover(self) -> None:
        self.cli("operator-policy", "set", "cap", ".*", "--max-length=3", "--overflow=reject-publish")
        self.leave_session("full")
        leader = eventually("it has a leader", lambda: self.cli("queue", "describe", LOG)["leader"])
        sender = self.connect("sender", url=self.cluster.broker(leader % 3 + 1).mqtt_url)
        self.cluster.kill(leader)
        confirms = sender.publish_burst((topic, str(it)) for it in range(8) for topic in ("news", "other"))
        self.assertEqual(confirms[0::2], [True] * 3 + [False] * 5)
        self.assertEqual(confirms[1::2], [True] * 8)

    def test_a_new_leader_does_not_confirm_the_resend_of_a_refused_message(self) -> None:
        def send() -> None:
            self.cli("publish", "--exchange=amq.topic", "--key=news", "--producer=p", "--next=1", "on")

        self.cli("operator-policy", "set", "cap", ".*", "--max-length=1", "--overflow=reject-publish")
        self.leave_session("full")
        self.cli("publish", "--exchange=amq.topic", "--key=news", "fills the session")
        self.assertRaisesRegex(AssertionError, "length limit", send)
        leader = eventually("it has a leader", lambda: self.cli("queue", "describe", LOG)["leader"])
        self.cluster.wait_for_restart(self.cluster.kill(leader))
        self.assertRaisesRegex(AssertionError, "length limit", send)


class TwoBrokers(SessionTest):
    brokers = 2

    def test_health_check_names_a_topic_log_that_needs_this_broker(self) -> None:
        self.connect("a")
        critical = "/api/health/checks/node-is-quorum-critical"
        eventually("the check names it", lambda: LOG.encode() in self.http.get(critical).body)


class FullDisk(SessionTest):
    def test_backup_works_after_a_restart_on_a_full_disk(self) -> None:
        self.leave_session("a")
        self.retain("news/1")
        self.cluster.cli("cluster", "config", "set", "disk-free-min", "1024GiB")
        eventually("it is full", lambda: self.http.get("/api/health/checks/alarms").status == 503)
        self.cluster.wait_for_restart(self.cluster.kill(1))
        eventually("it is full", lambda: self.http.get("/api/health/checks/alarms").status == 503)
        file = str(self.cluster.path / "full.sessions")
        self.cli("backup", "--sessions", file)
        self.cluster.cli("cluster", "config", "unset", "disk-free-min")
        eventually("it has space", lambda: self.http.get("/api/health/checks/alarms").status == 200)
        self.vhost = "/"
        self.cli("restore", "--sessions", file)
        self.assertEqual((self.sessions()["a"]["pending"], self.retained()), (1, ["news/1"]))


class StateLimit(SessionTest):
    def test_status_warns_and_a_restore_adds_nothing_beyond_the_limit(self) -> None:
        self.retain(*"abcdefghij", body=bytes(150_000))
        file = str(self.cluster.path / "large.sessions")
        self.cli("backup", "--sessions", file)
        self.assertNotIn("MQTT", self.cluster.cli("cluster", "status"))
        self.cluster.cli("cluster", "config", "set", "mqtt-disk-bytes-max", "1MiB")
        eventually("status warns", lambda: "MQTT" in self.cluster.cli("cluster", "status"))
        self.assertIn("mqtt-disk-bytes-max", json.dumps(self.get("bellwether/issues")))
        self.cli("retained", "delete", "#")
        self.assertIn("mqtt-disk-bytes-max", self.refusal("restore", "--sessions", file))
        self.assertEqual(self.retained(), [])
        self.cluster.cli("cluster", "config", "unset", "mqtt-disk-bytes-max")
        self.assertEqual(self.cli("restore", "--sessions", file)["added"], 10)


class Fleets(SessionTest):
    def as_user(self, user, readable, persistent=True, writable=".*", names=".*"):
        self.http.put(f"/api/users/{user}", {"password": "a long password", "tags": ""})
        rights = {"configure": names, "write": names, "read": names}
        self.expect(201, self.http.put(f"/api/permissions/{self.vhost}/{user}", rights))
        topics = {"exchange": "amq.topic", "write": writable, "read": readable}
        self.expect(201, self.http.put(f"/api/topic-permissions/{self.vhost}/{user}", topics))
        login = (f"{self.vhost}:{user}", "a long password")
        client = MqttClient(self.cluster.broker(1).mqtt_url, "billing", persistent, login)
        self.addCleanup(client.close)
        return client

    def test_other_user_resumes_only_if_it_may_read_everything(self):
        owner = self.connect("billing", persistent=True)
        owner.paho.manual_ack_set(True)
        owner.subscribe("secret")
        self.retain("secret")
        owner.paho.unsubscribe("secret")
        owner.subscribe("meters")
        owner.close()
        for user, readable in [("no-filter", "^secret$"), ("no-message", "^meters$")]:
            with self.assertRaises(ConnectionError):
                self.as_user(user, readable)
            with self.assertRaisesRegex(ConnectionError, "0x87.*another user's session"):
                self.as_user(f"clean-{user}", readable, persistent=False)
            self.assertEqual(self.sessions()["billing"]["pending"], 1)
        self.assertEqual(self.as_user("rotated", "^(secret|meters)$").receive().topic, "secret")

    def test_permission_for_another_session_queue_takes_no_session(self):
        with closing(self.connect("billing", persistent=True)) as owner:
            owner.subscribe("meters")
        self.retain("meters")
        for user, persistent in [("reads", True), ("deletes", False)]:
            with self.assertRaisesRegex(ConnectionError, "0x87"):
                self.as_user(user, ".*", persistent, names=r"amq\.topic|mqtt-subscription-pump.*")
        self.assertEqual(self.sessions()["billing"]["pending"], 1)
        heir = self.as_user("heir", ".*", names=r"amq\.topic|mqtt-subscription-billing.*")
        self.assertEqual(heir.receive().topic, "meters")

    def test_user_without_queue_rights_takes_only_its_own_session(self):
        with closing(self.as_user("first", ".*", names=r"amq\.topic")) as first:
            first.subscribe("meters")
        self.retain("meters")
        for user, persistent in [("reader", True), ("deleter", False)]:
            with self.assertRaisesRegex(ConnectionError, "0x87"):
                self.as_user(user, ".*", persistent, names=r"amq\.topic")
        self.assertEqual(self.sessions()["billing"]["pending"], 1)
        login = (f"{self.vhost}:first", "a long password")
        with closing(MqttClient(self.cluster.broker(1).mqtt_url, "billing", True, login)) as first:
            self.assertEqual(first.receive().topic, "meters")

    def test_user_without_topic_access_disconnects_nobody(self):
        owner = self.connect("billing")
        with self.assertRaisesRegex(ConnectionError, "0x87.*another user's session"):
            self.as_user("outsider", ".*", persistent=False, names="^invoices$")
        self.assertTrue(owner.publish("meters", "still connected"))

    def test_other_user_ends_a_will_only_if_it_may_publish_it(self):
        watcher = self.connect("watcher")
        watcher.subscribe("gone")
        login = (f"{self.vhost}:guest", "guest")
        owner = MqttClient(self.cluster.broker(1).mqtt_url, "billing", True, login, will="gone")
        self.addCleanup(owner.close)
        for user, persistent in [("cancels", True), ("triggers", False)]:
            with self.assertRaisesRegex(ConnectionError, "0x87.*another user's session"):
                self.as_user(user, ".*", persistent, writable="^meters$")
        self.assertTrue(owner.publish("gone", "not yet"))
        self.assertFalse(self.as_user("successor", ".*", False, writable="^gone$").session_present)
        self.assertEqual([watcher.receive().payload for _ in range(2)], [b"not yet", b"billing"])

    def test_a_skipped_qos_2_resend_releases_its_packet_id(self):
        meter = self.connect("meter", persistent=True)
        meter.subscribe("bill", 2)
        self.assertTrue(self.connect("source").publish("bill", "x" * 1000, qos=2))
        # The message arrives, and the client is gone before it has answered.
        self.assertTrue(select.select([meter.paho.socket()], [], [], TIMEOUT_SECONDS)[0])
        login = (f"{self.vhost}:guest", "guest")
        smaller = MqttClient(self.cluster.broker(1).mqtt_url, "meter", True, login, packet_bytes_max=500)
        self.addCleanup(smaller.close)
        log = []
        smaller.paho.on_log = lambda *words: log.append(words[-1])
        eventually("a PUBREL", lambda: smaller.poll() or any("Received PUBREL" in line for line in log))

    def test_restored_qos_2_session_gets_old_and_new_messages_once(self):
        meter = self.connect("meter", persistent=True)
        meter.subscribe("bill", 2)
        meter.close()
        self.assertTrue(self.connect("source").publish("bill", "old", qos=2))
        file = str(self.cluster.path / "meter.sessions")
        self.cli("backup", "--sessions", file)
        self.cli("session", "delete", "meter")
        self.cli("restore", "--sessions", file)
        source = self.connect("source")
        new = [b"%d" % number for number in range(70)]
        for body in new:
            self.assertTrue(source.publish("bill", body, qos=2))
        meter = self.connect("meter", persistent=True)
        self.assertEqual([meter.receive().payload for _ in range(71)], [b"old", *new])


class WebUi(BrowserTest, SessionTest):
    def test_search_and_delete(self) -> None:
        self.leave_session(MARKUP, MARKUP)
        self.retain(MARKUP, *(f"a/{number:02}" for number in range(51)), body=MARKUP)
        self.log_in()
        self.visit("sessions")
        self.browser.see("td", MARKUP)
        self.browser.click("Delete", "td button")
        self.browser.see("strong", "1 subscription and 1 pending message")
        self.assertFalse(self.browser.has("img"))
        self.browser.submit()
        self.browser.see(".empty", "No sessions")
        self.browser.click("Retained", ".tabs a")
        self.browser.click("Next")
        self.browser.see("td", "a/50")
        self.assertFalse(self.browser.has("td img"))
        self.browser.type("[type=search]", "a/+")
        self.browser.see("td", "a/00")
        self.browser.click("Delete all matches")
        self.browser.submit()
        self.browser.see(".empty", "No retained messages match")
        self.assertEqual((self.sessions(), self.retained()), ({}, [MARKUP]))

"""Tokens on every port of a standalone broker, and the web UI's single sign-on."""

import json
import os
import socket
import subprocess
import time
import unittest

import pika
from harness import TIMEOUT_SECONDS, Http, binary, eventually
from harness.browser import Browser
from harness.issuer import Issuer
from harness.mqtt_client import MqttClient
from harness.server import Server
from harness.stomp_client import StompClient, StompError

ALL = "broker.configure:*/* broker.write:*/* broker.read:*/*"
# The start of a token's header or claims. A random id can contain "eyJ" alone.
TOKEN = "eyJ0eXA|eyJpc3M"
STORED = ("admin", "password")


class SignIn(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        cls.issuer = cls.enterClassContext(Issuer())
        config, env = cls.issuer.settings(), {"RUST_LOG": "debug"}
        server = Server(listeners=("mqtt", "stomp"), admin=STORED, config=config, env=env)
        cls.server = cls.enterClassContext(server)
        cls.ports = server.addresses
        cls.http = Http(f"http://{cls.ports['http']}", STORED)

    def tearDown(self) -> None:
        self.assertNotRegex(self.server.log.read_text(), TOKEN, "a token was logged")

    def bearer(self, tag: str, subject: str = "app") -> Http:
        token = self.issuer.token(sub=subject, scope=f"{ALL} broker.tag:{tag}")
        return self.http.anonymous().with_headers({"Authorization": f"Bearer {token}"})

    def amqp(self, secret: str, user: str = "") -> pika.BlockingConnection:
        host, port = self.ports["amqp"].split(":")
        login = pika.PlainCredentials(user, secret)
        parameters = pika.ConnectionParameters(host, port, "/", login, frame_max=8192)
        return self.enterContext(pika.BlockingConnection(parameters))

    def mqtt(self, client_id: str, login: tuple[str, str]) -> MqttClient:
        client = MqttClient(f"mqtt://{self.ports['mqtt']}", client_id, True, login)
        self.addCleanup(client.close)
        return client

    def cli(self, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
        command = [binary(), *arguments, "--connect", self.ports["clients"]]
        environment = {**os.environ, **variables}
        return subprocess.run(
            command,
            env=environment,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )

    def test_expiry_closes_every_connection_that_has_not_renewed(self) -> None:
        watcher = self.mqtt("expiry-watcher", STORED)
        watcher.subscribe("expired")
        # The first login fetches the keys and creates the topic log, which can take seconds.
        lasting = self.issuer.token(padding="x" * 12_000)
        self.mqtt("lasting", ("any", lasting))
        token = self.issuer.token(exp=int(time.time()) + 13, padding="x" * 12_000)
        stale, renewed = self.amqp(token), self.amqp(token)
        renewed.update_secret(lasting, "renewal")
        mqtt = self.mqtt("expiring", ("any", token))
        mqtt.reconnect_with_will("expired")
        stomp = StompClient(f"stomp://{self.ports['stomp']}", ("", token))
        with self.assertRaisesRegex(pika.exceptions.ConnectionClosedByBroker, "expired"):
            stale.sleep(TIMEOUT_SECONDS)
        with self.assertRaisesRegex(StompError, "expired"):
            stomp.receive()
        with self.assertRaisesRegex(ConnectionError, "DISCONNECT 0x87.*expired"):
            mqtt.receive()
        with self.assertRaisesRegex(ConnectionError, "CONNACK 0x86.*expired"):
            self.mqtt("late", ("any", token))
        self.assertEqual(watcher.receive().payload, b"will")
        renewed.channel().queue_declare("renewed")

    def add_device_user(self, name: str) -> tuple[str, str]:
        rights = {"configure": "", "write": ".*", "read": ""}
        user = {"password": "a", "tags": ""}
        self.assertEqual(self.http.put(f"/api/users/{name}", user).status, 201)
        self.assertLess(self.http.put(f"/api/permissions/%2F/{name}", rights).status, 300)
        return name, "a"

    def test_a_will_outlasts_the_password_but_not_the_user(self) -> None:
        watcher = self.mqtt("will-watcher", STORED)
        watcher.subscribe("wills/#")
        for name in ("deleted", "rotated"):
            device = self.mqtt(name, self.add_device_user(name))
            device.reconnect_with_will(f"wills/{name}")
            if name == "deleted":
                self.http.delete(f"/api/users/{name}")
            else:
                self.http.put(f"/api/users/{name}", {"password": "b", "tags": ""})
            with self.assertRaises(ConnectionError):
                device.receive()
        self.assertEqual(watcher.receive().topic, "wills/rotated")

    def test_a_delayed_will_is_discarded_when_it_loses_its_permission(self) -> None:
        logins = {"token": ("any", self.issuer.token())}
        logins |= {name: self.add_device_user(name) for name in ("allowed", "limited", "removed")}
        for name, login in logins.items():
            device = self.mqtt(name, login)
            device.reconnect_with_will(f"late/{name}", 3000)
            device.paho.socket().shutdown(socket.SHUT_RDWR)

        def waiting() -> set[str]:
            sessions = self.http.get("/api/bellwether/sessions/%2F").json["items"]
            return {one["client_id"] for one in sessions if one["will"] and one["broker"] is None}

        eventually("all wills wait", lambda: waiting() == set(logins))
        for name, pattern in (("allowed", r"^late\.{client_id}$"), ("limited", "^other")):
            body = {"exchange": "amq.topic", "write": pattern, "read": ""}
            self.assertLess(self.http.put(f"/api/topic-permissions/%2F/{name}", body).status, 300)
        self.http.delete("/api/users/removed")
        eventually("two wills are gone", lambda: not waiting() & {"limited", "removed"})
        self.assertEqual(waiting(), {"token", "allowed"})

    def test_a_new_token_replaces_the_rights_but_not_the_user(self) -> None:
        consumer = self.amqp(self.issuer.token())
        channel = consumer.channel()
        channel.basic_consume(channel.queue_declare("narrowed").method.queue, print)
        with self.assertRaisesRegex(pika.exceptions.ConnectionClosedByBroker, "may not read"):
            consumer.update_secret(self.issuer.token(scope="broker.write:*/*"), "renewal")
            consumer.sleep(TIMEOUT_SECONDS)
        other = self.amqp(self.issuer.token())
        with self.assertRaisesRegex(pika.exceptions.ConnectionClosedByBroker, "another user"):
            other.update_secret(self.issuer.token(sub="other"), "renewal")
            other.sleep(TIMEOUT_SECONDS)

    def test_a_token_named_like_a_stored_user_gets_none_of_its_possessions(self) -> None:
        token = self.issuer.token(sub="admin")
        self.amqp(STORED[1], STORED[0])
        channel = self.amqp(token).channel()
        listed = self.bearer("management", "admin").get("/api/connections").json
        self.assertEqual([one["user"] for one in listed], ["oauth:admin"])
        channel.confirm_delivery()
        with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "user_id"):
            channel.basic_publish("amq.direct", "", "m", pika.BasicProperties(user_id="admin"))
        self.mqtt("kept", STORED).subscribe("private")
        write_only = ("admin", self.issuer.token(sub="admin", scope="broker.write:*/*"))
        self.mqtt("own", write_only)
        self.assertRaises(ConnectionError, self.mqtt, "kept", write_only)
        self.assertTrue(self.mqtt("kept", STORED).session_present)
        outside = self.bearer("administrator", "admin")
        self.assertEqual(outside.put("/api/vhosts/new", {}).status, 201)
        self.assertEqual(self.http.get("/api/permissions/new/admin").status, 404)

    def test_a_link_needs_a_stored_owner_whom_an_administrator_names(self) -> None:
        value = {"src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://", "dest-queue": "b"}
        path, owned = "/api/parameters/shovel/%2F/move", {"value": value, "owner": "admin"}
        maker, administrator = (
            self.bearer(tag, "admin") for tag in ("policymaker", "administrator")
        )
        for caller in (maker, administrator):
            self.assertIn("stored user", caller.put(path, {"value": value}).json["reason"])
        self.assertEqual(maker.put(path, owned).status, 401)
        self.assertEqual(administrator.put(path, owned).status, 201)
        self.assertEqual(administrator.delete(path).status, 204)

    def test_the_cli_takes_a_token_from_a_file_or_the_environment(self) -> None:
        token, file = self.issuer.token(), self.server.path / "token"
        file.write_text(token + "\n")
        declared = self.cli("queue", "declare", "from-cli", f"--token-file={file}")
        self.assertEqual(declared.returncode, 0, declared.stderr)
        self.assertIn("from-cli", self.cli("queue", "list", BELLWETHER_TOKEN=token).stdout)
        self.assertIn("scopes", self.cli("user", "list", BELLWETHER_TOKEN=token).stderr)
        file.write_text(self.issuer.token(exp=1))
        self.assertIn("expired", self.cli("queue", "list", f"--token-file={file}").stderr)
        mistaken = self.cli("queue", "list", f"--token-file={token}")
        self.assertEqual((mistaken.returncode, token in mistaken.stderr), (2, False))

    def test_the_web_ui_signs_in_and_outlasts_its_first_token(self) -> None:
        browser = Browser()
        self.addCleanup(browser.close)
        browser.open(self.http.url)
        browser.click("Use single sign-on")
        browser.see("#allow")
        browser.open(f"{self.http.url}/?code=foreign&state=foreign")
        browser.see("[role=alert]", "not started in this tab")
        browser.click("Use single sign-on")
        browser.click("Deny", "#deny")
        browser.see("[role=alert]", "refused the sign-in")

        self.issuer.lifetime, usual = 13, self.issuer.lifetime
        self.addCleanup(setattr, self.issuer, "lifetime", usual)
        browser.open(f"{self.http.url}/#/queues")
        browser.click("Use single sign-on")
        browser.click("Allow", "#allow")
        browser.see("h1", "Queues")
        browser.see(".account-name", "ann")
        first_expiry = time.time() + self.issuer.lifetime
        self.issuer.lifetime = usual
        self.assertEqual(browser.run("return [location.search, sessionStorage.length]"), ["", 0])
        self.assertNotRegex(json.dumps(browser.command("/cookie", method="GET")), TOKEN)
        eventually("the first token has expired", lambda: time.time() > first_expiry)
        browser.click("Users")
        browser.see("td", "admin")
        self.assertGreater(self.issuer.refreshes, 0)
        browser.click("", "[aria-label='Log out']")
        browser.see("button", "Use single sign-on")
        self.assertEqual([one for one in browser.problems() if self.http.url in one], [])

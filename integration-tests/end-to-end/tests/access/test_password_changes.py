"""A password is changed while its user's applications keep running."""

import base64
import hashlib
import json
import subprocess
import tempfile
import unittest
from pathlib import Path

import pika
from harness import TIMEOUT_SECONDS, Http, binary, eventually
from harness.mqtt_client import MqttClient
from harness.server import Server
from harness.stomp_client import StompClient

OLD, NEW = "the old password", "the new password"


class PasswordChanges(unittest.TestCase):
    def setUp(self):
        server = Server(listeners=["mqtt", "stomp"], admin=("admin", "secret"))
        self.server = self.enterContext(server)
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.server.cli("user", "add", "app", "--tag=monitoring", stdin=OLD)
        self.server.cli("user", "permit", "app", "--configure=.*", "--write=.*", "--read=.*")

    def passwd(self, password, *flags):
        self.server.cli("user", "passwd", "app", *flags, stdin=password)

    def command(self, file, *arguments):
        address = self.server.addresses["clients"]
        login = ["--user=app", f"--password-file={file}"]
        return [binary(), *arguments, f"--connect={address}", *login]

    def native(self, password):
        command = self.command("-", "queue", "list")
        done = subprocess.run(
            command,
            input=password,
            text=True,
            capture_output=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        self.assertTrue(done.returncode == 0 or "refused" in done.stderr, done.stderr)
        return done.returncode == 0

    def http(self, password):
        return Http(f"http://{self.server.addresses['http']}", ("app", password))

    def session(self, password):
        browser = self.http(password).anonymous()
        response = browser.post("/api/session", {"username": "app", "password": password})
        return browser.with_headers({"Cookie": response.headers["Set-Cookie"].split(";")[0]})

    def amqp(self, password):
        login = pika.PlainCredentials("app", password)
        address = pika.ConnectionParameters("127.0.0.1", self.server.port("amqp"), "/", login)
        connection = pika.BlockingConnection(address)
        self.addCleanup(lambda: connection.is_open and connection.close())
        return connection

    def consumer(self, queue, password):
        """Starts `consume` with a password file. Returns that file."""
        file, output, log = (self.directory / f"{queue}.{it}" for it in ("password", "out", "log"))
        file.write_text(password)
        self.server.cli("user", "permit", "admin", "--configure=.*", "--write=.*", "--read=.*")
        self.server.cli("queue", "declare", queue)
        with output.open("w") as stdout, log.open("w") as stderr:
            command = self.command(file, "consume", "--follow", queue)
            process = subprocess.Popen(command, stdout=stdout, stderr=stderr)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        self.deliver(queue, "first")
        return file

    def deliver(self, queue, body):
        self.server.cli("publish", f"--queue={queue}", body)
        output = self.directory / f"{queue}.out"
        eventually(f"{body} is delivered", lambda: body in output.read_text())

    def wait_for_refusal(self):
        eventually("a login is refused", lambda: "login failed" in self.server.log.read_text())

    def test_both_passwords_work_on_every_protocol(self):
        self.assertEqual(self.http(OLD).get("/api/whoami").status, 200)
        self.passwd(NEW, "--keep-old=1h")
        for password in (OLD, NEW, OLD, NEW):
            self.assertTrue(self.native(password))
            self.assertEqual(self.http(password).get("/api/queues").status, 200)
            self.amqp(password).channel()
            login = ("app", password)
            MqttClient(f"mqtt://{self.server.addresses['mqtt']}", "", login=login).close()
            stomp = StompClient(f"stomp://{self.server.addresses['stomp']}", login)
            self.assertEqual(stomp.connected.command, "CONNECTED")
            stomp.close()
        self.assertFalse(self.native("neither"))
        self.assertEqual(self.http("neither").get("/api/whoami").status, 401)

    def test_the_end_closes_only_what_logged_in_with_the_old_password(self):
        connections, sessions = [self.amqp(OLD)], [self.session(OLD)]
        self.passwd(NEW, "--keep-old=1h")
        connections.append(self.amqp(OLD))
        sessions.append(self.session(OLD))
        new_connection, new_session = self.amqp(NEW), self.session(NEW)
        file = self.consumer("scram", OLD)
        for connection, session in zip(connections, sessions, strict=True):
            connection.channel()
            self.assertEqual(session.get("/api/queues").status, 200)

        self.passwd(NEW, "--keep-old=1s")
        self.wait_for_refusal()
        for connection, session in zip(connections, sessions, strict=True):
            with self.assertRaises(pika.exceptions.ConnectionClosedByBroker):
                connection.sleep(TIMEOUT_SECONDS)
            self.assertEqual(session.get("/api/queues").status, 401)
        self.assertFalse(self.native(OLD))
        self.assertEqual(self.http(OLD).get("/api/whoami").status, 401)
        new_connection.channel()
        self.assertEqual(new_session.get("/api/queues").status, 200)
        file.write_text(NEW)
        self.deliver("scram", "second")

    def test_the_list_of_users_shows_an_old_password_while_it_works(self):
        def ends():
            users = json.loads(self.server.cli("user", "list", "--json"))
            return {it["user"]: it["old_password_until_ms"] is not None for it in users}

        self.passwd(NEW, "--keep-old=1h")
        self.assertIn("old password of user app works", self.server.cli("user", "list"))
        self.assertEqual(ends(), {"admin": False, "app": True})
        self.passwd("a third password")
        self.assertNotIn("old password", self.server.cli("user", "list"))
        self.assertEqual(ends(), {"admin": False, "app": False})

    def test_a_change_without_the_flag_ends_both_passwords(self):
        self.passwd(NEW, "--keep-old=1h")
        connections = [self.amqp(OLD), self.amqp(NEW)]
        self.passwd("a third password")
        for connection in connections:
            with self.assertRaises(pika.exceptions.ConnectionClosedByBroker):
                connection.sleep(TIMEOUT_SECONDS)
        self.assertEqual([self.native(OLD), self.native(NEW)], [False, False])

    def test_a_running_command_follows_its_password_file(self):
        file = self.consumer("orders", OLD)
        file.unlink()
        self.passwd(NEW)
        self.wait_for_refusal()
        file.write_text(NEW)
        self.deliver("orders", "second")

    def test_a_hash_from_rabbitmq_is_kept_too(self):
        salt = b"salt"
        hashed = base64.b64encode(salt + hashlib.sha256(salt + b"imported").digest()).decode()
        admin = Http(f"http://{self.server.addresses['http']}", ("admin", "secret"))
        user = {"password_hash": hashed, "tags": "monitoring"}
        self.assertEqual(admin.put("/api/users/app", user).status, 204)
        self.passwd(NEW, "--keep-old=1h")
        for password in ("imported", NEW):
            self.assertEqual(self.http(password).get("/api/queues").status, 200)

    def test_a_backup_keeps_the_old_password(self):
        self.passwd(NEW, "--keep-old=1h")
        file = self.directory / "backup.json"
        self.server.cli("backup", "--users", str(file))
        self.assertEqual(json.loads(file.read_text())["format"], 14)
        self.server.cli("user", "delete", "app")
        self.server.cli("restore", "--users", str(file))
        self.assertEqual([self.native(OLD), self.native(NEW)], [True, True])

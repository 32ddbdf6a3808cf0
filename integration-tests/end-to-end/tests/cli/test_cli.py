"""The commands that show queues, connections, consumers and bindings, and `top`."""

import fcntl
import json
import os
import pty
import select
import signal
import struct
import subprocess
import termios
from pathlib import Path

import pika
from harness import TIMEOUT_SECONDS, ClusterTest, binary, eventually

LEAVE_ALTERNATE_SCREEN = b"\x1b[?1049l"
CLEAR_SCREEN = b"\x1b[2J"
SHOW_CURSOR = b"\x1b[?25h"


class Terminal:
    """A command on a pseudo-terminal of its own."""

    def __init__(self, command, columns):
        self.master, self.slave = pty.openpty()
        self.resize(24, columns)
        self.first_modes = self.modes()
        self.output = b""
        ends = {"stdin": self.slave, "stdout": self.slave, "stderr": self.slave}
        environment = {**os.environ, "TERM": "xterm"}
        self.process = subprocess.Popen(["setsid", "--ctty", *command], env=environment, **ends)

    def modes(self):
        """Without the control modes, where a restore makes the input speed explicit."""
        input_modes, output_modes, _, local_modes, *_ = termios.tcgetattr(self.slave)
        return input_modes, output_modes, local_modes

    def resize(self, rows, columns):
        fcntl.ioctl(self.master, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))

    def read(self):
        while select.select([self.master], [], [], 0)[0]:
            self.output += os.read(self.master, 65536)
        return self.output

    def expect(self, text):
        eventually(f"the terminal shows {text}", lambda: text in self.read())

    def wait(self):
        eventually("the command ends", lambda: self.read() and self.process.poll() is not None)
        self.read()
        return self.process.returncode

    def close(self):
        self.process.kill()
        self.process.wait()
        os.close(self.master)
        os.close(self.slave)


class CommandTest(ClusterTest):
    def command(self, *arguments):
        return [binary(), *arguments, "--connect", self.cluster.broker(1).address]

    def attempt(self, *arguments, redirection="", stdin=""):
        command = ["sh", "-c", f'exec "$@" {redirection}', "sh", *self.command(*arguments)]
        return subprocess.run(
            command,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )

    def assert_fails(self, code, cause, *arguments, **options):
        done = self.attempt(*arguments, **options)
        self.assertEqual(done.returncode, code, done.stderr)
        self.assertIn(cause, done.stderr)

    def rows(self, *arguments):
        return json.loads(self.cluster.cli(*arguments, "--json"))

    def queue(self, name):
        return self.rows("queue", "list", "--filter", name)[0]

    def fill(self, name, messages, *options):
        self.cluster.cli("queue", "declare", name, *options)
        self.cluster.cli("publish", "--queue", name, stdin="message\n" * messages)
        eventually("the messages are counted", lambda: self.queue(name)["ready"] == messages)

    def terminal(self, *arguments, columns=80):
        terminal = Terminal(self.command(*arguments), columns)
        self.addCleanup(terminal.close)
        return terminal


class Listings(CommandTest):
    def test_queues_are_counted_sorted_filtered_and_limited(self):
        for name, messages in [("sort-a", 2), ("sort-b", 3), ("sort-c", 1)]:
            self.fill(name, messages)

        def names(*flags):
            rows = self.rows("queue", "list", "--filter", "SORT-", *flags)
            return [row["queue"] for row in rows]

        self.assertEqual(names(), ["sort-a", "sort-b", "sort-c"])
        self.assertEqual(names("--sort", "ready"), ["sort-b", "sort-a", "sort-c"])
        self.assertEqual(names("--sort", "ready", "--reverse", "--limit", "1"), ["sort-c"])
        self.assertEqual(names("--leader", "1"), names())
        with self.assertRaisesRegex(AssertionError, "there is no broker 9"):
            names("--leader", "9")
        row = self.queue("sort-b")
        self.assertEqual((row["unacked"], row["consumers"], row["leader"]), (0, 0, 1))
        self.assertGreater(row["bytes"], 0)
        self.assertFalse(row["tainted"])
        eventually("the age is known", lambda: self.queue("sort-b")["oldest_age_ms"])

    def test_a_table_fits_the_terminal_and_keeps_names_whole(self):
        name = "fit-" + "x" * 60
        self.fill(name, 1)
        terminal = self.terminal("queue", "list", "--filter", "fit-")
        self.assertEqual(terminal.wait(), 0)
        lines = terminal.output.decode().splitlines()
        self.assertIn(name, lines)
        self.assertLessEqual(max(map(len, lines)), 80, lines)

    def test_an_amqp_consumer_is_listed_and_its_connection_closed(self):
        self.fill("jobs", 5)
        parameters = pika.URLParameters(self.cluster.broker(1).amqp_url)
        parameters.client_properties = {"connection_name": "billing\x1b[2J"}
        connection = pika.BlockingConnection(parameters)
        channel = connection.channel()
        channel.basic_qos(prefetch_count=2)
        channel.basic_consume("jobs", lambda *_: None, consumer_tag="worker")

        def consumers():
            return self.rows("consumer", "list", "--queue", "jobs")

        eventually("it holds two", lambda: [row["unacked"] for row in consumers()] == [2])
        [consumer] = consumers()
        shown = [consumer[key] for key in ("tag", "prefetch", "protocol", "user")]
        self.assertEqual(shown, ["worker", 2, "amqp", "guest"])
        table = self.cluster.cli("connection", "list", "--filter", "billing")
        self.assertIn(r"billing\u{1b}[2J", table)
        self.assertIn(consumer["address"], table)

        closed = self.rows("connection", "close", consumer["address"], "--reason", "maintenance")
        self.assertEqual(closed, {"connection": consumer["connection"], "closed": True})
        with self.assertRaisesRegex(pika.exceptions.ConnectionClosedByBroker, "maintenance"):
            connection.sleep(TIMEOUT_SECONDS)
        eventually("the consumer is gone", lambda: not consumers())
        self.assert_fails(1, "no connection", "connection", "close", "192.0.2.1:1")
        self.assert_fails(1, "no queue jbos", "consumer", "list", "--queue", "jbos")

    def test_bindings_are_listed_and_filtered(self):
        self.cluster.cli("queue", "declare", "bound")
        for exchange in ("events", "audit"):
            self.cluster.cli("exchange", "declare", exchange, "--kind", "topic")
        self.cluster.cli("queue", "bind", "bound", "events", "--key", "eu.#")
        self.cluster.cli("exchange", "bind", "audit", "events", "--key", "#")
        to_queue = {"exchange": "events", "queue": "bound", "routing_key": "eu.#"}
        self.assertEqual(len(self.rows("binding", "list", "--exchange", "events")), 2)
        self.assertEqual(self.rows("binding", "list", "--exchange", "audit"), [])
        self.assertEqual(self.rows("binding", "list", "--queue", "bound"), [to_queue])
        self.assertEqual(self.rows("binding", "list", "--filter", "EU."), [to_queue])
        self.assertRegex(self.cluster.cli("binding", "list"), r"events +audit +exchange +#")
        self.assert_fails(1, "no exchange evnets", "binding", "list", "--exchange", "evnets")
        self.assert_fails(1, "no queue buond", "binding", "list", "--queue", "buond")

    def test_a_password_in_the_user_name_is_not_logged(self):
        login = ["--user", "alice:hunter2", "--password-file", "-"]
        self.assert_fails(1, "login was refused", "queue", "list", *login, stdin="pencil\n")
        log = Path(self.cluster.broker(1).log)
        eventually("the failure is logged", lambda: "alice:***" in log.read_text())
        self.assertNotIn("hunter2", log.read_text())

    def test_a_body_is_escaped_on_a_terminal_and_unchanged_in_a_pipe(self):
        body = "\x1b]0;title\x07\u009b"
        self.cluster.cli("queue", "declare", "escapes")
        self.cluster.cli("publish", "--queue", "escapes", stdin=f"{body}\n" * 3)
        consume = ("consume", "escapes", "--count", "1")
        self.assertEqual(self.cluster.cli(*consume), f"{body}\n")
        for flags in ([], ["--json"]):
            terminal = self.terminal(*consume, *flags)
            self.assertEqual(terminal.wait(), 0)
            self.assertRegex(terminal.output.decode(), r"\A[^\x07\x9b]*title[^\x07\x9b]*\Z")

    def test_top_needs_a_terminal(self):
        self.assert_fails(2, "needs an interactive terminal", "top")

    def test_top_restores_the_terminal_however_it_ends(self):
        self.fill("watched", 1_000)
        for end in (b"q", b"\x03", signal.SIGTERM):
            with self.subTest(end=end):
                top = self.terminal("top")
                top.expect(b"watched")
                self.assertNotEqual(top.modes(), top.first_modes)
                if isinstance(end, bytes):
                    os.write(top.master, end)
                else:
                    # Only here, because crossterm delays a key that arrives with a resize.
                    top.read()
                    top.output = b""
                    top.resize(2, 3)
                    top.expect(CLEAR_SCREEN)
                    top.process.send_signal(end)
                self.assertEqual(top.wait(), 0, top.output)
                self.assertEqual(top.modes(), top.first_modes)
                self.assertIn(LEAVE_ALTERNATE_SCREEN, top.output)
                self.assertIn(SHOW_CURSOR, top.output)


class SilentBroker(CommandTest):
    brokers = 3

    def test_its_figures_are_unknown_and_it_is_named(self):
        for number in range(6):
            self.fill(f"single-{number}", 1, "--replicas", "1")
        queue = next(row for row in self.rows("queue", "list") if row["leader"] != 1)
        silent = self.cluster.broker(queue["leader"])
        self.freeze(silent)

        def unknown():
            done = self.attempt("queue", "list", "--json", "--filter", queue["queue"])
            return done if json.loads(done.stdout)[0]["ready"] is None else None

        done = eventually("the figures are unknown", unknown)
        self.assertEqual(done.returncode, 0)
        self.assertIn(f"broker {silent.id} did not answer", done.stderr)
        self.assertRegex(self.attempt("queue", "list").stdout, queue["queue"] + r"( +\?){8}")


class FailingOutput(ClusterTest):
    def test_messages_that_could_not_be_written_lose_no_attempt(self):
        self.cluster.cli("queue", "declare", "jobs", "--delivery-limit=1")
        self.cluster.cli("publish", "--queue=jobs", "--count=10")
        connect = f"--connect={self.cluster.broker(1).address}"
        for words in [["consume", "jobs"], ["get", "jobs", "-n10"]] * 2:
            with open("/dev/full", "w") as full:
                command = [binary(), *words, connect]
                done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, check=False)
            self.assertNotEqual(done.returncode, 0)
        lines = self.cluster.cli("get", "jobs", "-n10", "--json").splitlines()
        self.assertEqual([json.loads(line)["returns"] for line in lines], [0] * 10)

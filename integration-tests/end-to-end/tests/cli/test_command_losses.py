"""A command that reports success has destroyed nothing unasked: pipes, publishes and moves."""

import json
import os
import signal
import socket
import subprocess

import pika
from harness import TIMEOUT_SECONDS, binary, eventually, stop
from harness.queue_setup import QueueTest


class CommandTest(QueueTest):
    def command(self, *words):
        return [binary(), *words, "--connect", self.cluster.broker(1).address]

    def shell(self, line, code=0):
        """Runs a line of bash, in which `b` is the CLI. A pipe fails if any part does."""
        script = f'b() {{ "$0" "$@" --connect {self.cluster.broker(1).address}; }}; {line}'
        done = subprocess.run(
            ["bash", "-o", "pipefail", "-c", script, binary()],
            cwd=self.cluster.path,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        self.assertEqual(done.returncode, code, done.stderr)
        return done

    def fill(self, queue, messages, flags="", kind="queue"):
        self.shell(f"b {kind} declare {queue} {flags} && seq {messages} | b publish --queue {queue}")

    def numbers(self, line, code=0):
        return [int(word) for word in self.shell(line, code).stdout.split()]

    def counts(self, queue):
        return json.loads(self.shell(f"b queue describe {queue} --json").stdout)["counts"]


class Pipes(CommandTest):
    def test_what_the_reader_has_not_taken_stays_at_no_attempt(self):
        for name, take in (("consumed", "consume"), ("got", "get -n 1000")):
            self.fill(name, 1000, "--delivery-limit 1")
            for first in (1, 4, 7):
                shown = self.numbers(f"b {take} {name} | head -n 3", code=1)
                self.assertEqual(shown, [first, first + 1, first + 2])
            self.assertEqual(self.numbers(f"b {take} {name} | cat"), list(range(10, 1001)))

    def test_a_cursor_moves_only_past_what_the_reader_has_taken(self):
        self.fill("events", 1000, kind="stream")
        read = "b stream read events --cursor c"
        self.assertEqual(self.numbers(f"{read} | head -n 3", code=1), [1, 2, 3])
        self.assertEqual(self.numbers(read), list(range(4, 1001)))

    def test_an_idle_reader_ends_the_command_unless_it_is_bulk(self):
        self.fill("idle", 5)
        reader, writer = os.pipe()
        self.addCleanup(os.close, reader)
        self.addCleanup(os.close, writer)
        for flags, code, ready in (([], 1, 5), (["--bulk"], 0, 0)):
            command = self.command("consume", "idle", "--timeout=2s", *flags)
            done = subprocess.run(
                command, stdout=writer, stderr=subprocess.PIPE, timeout=TIMEOUT_SECONDS, check=False
            )
            self.assertEqual((done.returncode, self.counts("idle")["ready"]), (code, ready))
            self.assertEqual(b"took nothing" in done.stderr, code == 1)

    def test_a_signal_ends_the_wait_for_an_idle_reader(self):
        self.fill("followed", 5)
        command = self.command("consume", "followed", "--follow")
        with subprocess.Popen(command, stdout=subprocess.PIPE) as consume:
            eventually("it holds the messages", lambda: self.counts("followed")["delivered"] == 5)
            consume.terminate()
            self.assertEqual(consume.wait(TIMEOUT_SECONDS), 0)
        self.assertEqual(self.counts("followed")["ready"], 5)

    def test_large_messages_pass_through_a_pipe_a_file_and_a_socket(self):
        self.shell("b queue declare large && b publish --queue large --count 8 --size 1MiB")
        size = 2 * (2**20 + 1)
        self.assertEqual(self.numbers("b get large -n 2 | wc -c"), [size])
        self.assertEqual(self.numbers("b get large -n 2 > saved && wc -c < saved"), [size])
        ours, theirs = socket.socketpair()
        with ours, subprocess.Popen(self.command("get", "large", "-n2"), stdout=theirs):
            theirs.close()
            self.assertEqual(len(ours.makefile("rb").read()), size)
        self.shell("b consume large | head -c 100", code=1)
        self.assertEqual(self.counts("large")["ready"], 2)
        self.shell("b consume large > /dev/null")
        self.assertEqual(self.counts("large")["ready"], 0)

    def test_a_look_does_not_count_toward_the_delivery_limit(self):
        self.fill("looked", 2, "--delivery-limit 3")
        for _ in range(6):
            self.assertEqual(self.numbers("b get looked -n 2 --requeue"), [1, 2])

    def test_a_hang_up_stops_a_command_unless_it_is_ignored(self):
        for queue, wrapper in (("plain", []), ("nohup", ["nohup"])):
            self.fill(queue, 1)
            command = [*wrapper, *self.command("consume", queue, "--count=2")]
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
            consume = self.enterContext(subprocess.Popen(command, text=True, **pipes))
            self.addCleanup(stop, consume)
            self.assertEqual(consume.stdout.readline(), "1\n")
            consume.send_signal(signal.SIGHUP)
            if wrapper:
                self.publish(queue, "2")
                self.assertEqual(consume.stdout.readline(), "2\n")
            self.assertEqual(consume.wait(TIMEOUT_SECONDS), 0 if wrapper else 1)


class Publishes(CommandTest):
    def test_a_missing_target_or_route_takes_nothing(self):
        self.fill("source", 100)
        for target in ("--queue typo", "--exchange typo", "--exchange amq.typo", "--exchange amq.direct"):
            self.shell(f"b consume source | b publish {target}", code=1)
            self.assertEqual(self.counts("source")["ready"], 100)
        self.shell("b queue declare copy && b consume source | b publish --queue copy")
        self.assertEqual(self.numbers("b consume copy"), list(range(1, 101)))

    def test_what_a_full_target_refuses_stays_in_the_source(self):
        self.fill("plenty", 100)
        self.shell("b queue declare full --max-length 5 --overflow reject-publish")
        self.shell("b consume plenty | b publish --queue full --timeout 2s", code=1)
        self.assertEqual(self.numbers("b consume full && b consume plenty"), list(range(1, 101)))

    def test_large_messages_pass_from_consume_to_publish(self):
        self.shell("b queue declare big && b publish --queue big --count 3 --size 100000")
        self.shell("b queue declare big-copy && b consume big | b publish --queue big-copy")
        self.assertEqual(self.numbers("b consume big-copy | wc -lc"), [3, 300003])
        self.assertEqual(self.counts("big")["ready"], 0)

    def test_a_message_without_a_route_fails_unless_that_is_allowed(self):
        self.assertIn("2 messages were dropped", self.shell("b publish --exchange amq.direct a b", 1).stderr)
        allowed = self.shell("seq 40 | b publish --exchange amq.direct --allow-unroutable --json")
        self.assertEqual(json.loads(allowed.stdout)["unrouted"], 40)

    def test_an_exclusive_queue_is_a_target(self):
        with pika.BlockingConnection(pika.URLParameters(self.cluster.broker(1).amqp_url)) as connection:
            channel = connection.channel()
            for name in ("", "named"):
                queue = channel.queue_declare(name, exclusive=True).method.queue
                self.shell(f"echo hello | b publish --queue {queue}")
                self.assertEqual(channel.basic_get(queue)[2], b"hello")

    def test_a_reply_queue_is_a_target(self):
        command = self.command("consume", "--reply-queue", "--count=1")
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as waiting:
            self.addCleanup(waiting.kill)
            self.shell(f"echo answer | b publish --queue {waiting.stderr.readline().split()[1]}")
            self.assertEqual(waiting.stdout.read(), "answer\n")


class Moves(CommandTest):
    def test_a_capped_queue_gets_what_fits_unless_it_may_displace(self):
        self.fill("parked", 100)
        self.fill("capped", 5, "--max-length 10")
        self.assertIn("--displace", self.shell("b queue move parked capped", code=1).stderr)
        self.assertEqual((self.counts("parked")["ready"], self.counts("capped")["dropped"]), (95, 0))
        self.shell("b queue move parked capped --displace")
        self.wait_for("capped", [str(number) for number in range(91, 101)])

    def test_a_byte_limit_counts_headers_only_in_a_native_queue(self):
        self.shell("b queue declare sized && b queue declare native --max-bytes 1000")
        self.shell(f"b publish --queue sized --count 20 --size 100 --header note={'x' * 200}")
        self.declare("amqp", max_length_bytes=1000)
        for queue, fitting in (("native", 3), ("amqp", 10)):
            self.shell(f"b queue move sized {queue}", code=1)
            counts = self.counts(queue)
            self.assertEqual((counts["ready"], counts["dropped"]), (fitting, 0))

    def test_a_stream_takes_a_move_beyond_its_retention(self):
        self.shell("b queue declare old && b publish --queue old --count 3 --size 1MiB")
        self.shell("b stream declare archive --max-bytes 2MiB && b queue move old archive")
        self.assertEqual(self.counts("old")["ready"], 0)

    def test_a_full_queue_does_not_hold_up_the_redrive_to_another(self):
        self.declare("dead")
        self.dead_letter("a-full", "dead", "one", "two")
        self.dead_letter("b-free", "dead", "three")
        self.shell("b policy set cap a-full --max-length 1")
        self.assertIn("a-full is full", self.shell("b queue redrive dead", code=1).stderr)
        for queue, body in (("a-full", "one"), ("dead", "two"), ("b-free", "three")):
            self.wait_for(queue, [body])


class Drain(CommandTest):
    brokers = 3

    def test_a_drain_names_the_queues_that_a_stop_would_halt(self):
        self.fill("orders", 1)
        preview = "b cluster drain 2 --dry-run"
        eventually("every replica is in sync", lambda: "min-isr" not in self.shell(preview).stderr)
        self.freeze(self.cluster.broker(3))
        eventually("broker 3 is missed", lambda: "(orders) below min-isr" in self.shell(preview).stderr)
        self.assertIn("(orders) below min-isr", self.shell("b cluster drain 2").stderr)

"""An application cannot tell a restored queue or stream from the original."""

import os
import time
import unittest
from contextlib import closing

from harness import Cluster, binary, eventually
from harness.backup_setup import BackupTest
from harness.server import Server

HOUR_MS = 3_600_000


def texts(numbers):
    return [str(number) for number in numbers]


class Queues(BackupTest):
    brokers = 3

    def test_dead_letters_still_wait_for_a_route(self):
        kept = {"dead_letter_strategy": "at-least-once", "overflow": "reject-publish"}
        self.declare("wait", queue_type="quorum", message_ttl=0, dead_letter_exchange="out", **kept)
        self.publish("", "wait", *range(20))
        self.wait_for("wait", dead_letters_waiting=20)
        self.round_trip()
        self.assertIn("holds 20 dead letters", self.attempt("restore --data FILE").stderr)
        self.channel.exchange_declare("out", "fanout")
        self.declare("billing", "out")
        self.assertEqual(self.bodies("billing", 20), texts(range(20)))

    def test_only_the_blocked_target_gets_its_backlog_and_in_order(self):
        self.declare("work", dead_letter_exchange="amq.fanout")
        self.declare("open", "amq.fanout")
        self.declare("full", "amq.fanout", max_length=1, overflow="reject-publish")
        self.publish("", "work", *range(4))
        for done, (method, _, _) in enumerate(self.receive("work", 4, ack=False)[::-1], 1):
            self.channel.basic_reject(method.delivery_tag, requeue=False)
            self.wait_for("open", ready=done)
        self.round_trip()
        late = [(it.headers, body) for _, it, body in self.receive("full", 4)]
        self.wait_for("work", dead_letters_waiting=0)
        self.assertEqual(self.counts("open")["ready"], 4)
        self.assertEqual(late, [(it.headers, body) for _, it, body in self.receive("open", 4)])

    def test_a_backlog_that_spans_pages_survives_a_failover_after_the_restore(self):
        self.declare("work", message_ttl=0, dead_letter_exchange="amq.fanout")
        self.declare("open", "amq.fanout")
        self.cli("policy set closed full --max-length 1 --overflow reject-publish")
        self.declare("full", "amq.fanout")
        self.cli("publish --queue work --count 3000 --size 1KiB")
        self.wait_for("open", ready=3000)
        self.round_trip()
        self.disconnect()
        leader = self.cli("queue describe work")["leader"]
        self.cluster.wait_for_restart(self.cluster.kill(leader))
        self.cli("policy delete closed")
        self.wait_for("work", dead_letters_waiting=0)
        self.assertEqual([self.counts(name)["ready"] for name in ("open", "full")], [3000, 3000])

    def test_a_retry_queue_routes_by_the_original_key_and_keeps_its_deadlines(self):
        self.declare("invoices", "amq.direct", "invoice")
        self.declare("wait", "amq.fanout", message_ttl=HOUR_MS, dead_letter_exchange="amq.direct")
        self.publish("amq.fanout", "invoice", "late")

        def save_before_the_expiry():
            self.file.unlink(missing_ok=True)
            self.publish("amq.fanout", "invoice", "soon", expiration="2000")
            saved = self.cli("backup --data FILE --queue wait")["messages"]
            self.assertEqual(self.bodies("invoices", 1), ["soon"])
            return saved == 2

        eventually("a backup holds both messages", save_before_the_expiry)
        self.cli("queue purge wait")
        planned = eventually(
            "one is due", lambda: self.cli("restore --data FILE --dry-run")["expire_on_arrival"]
        )
        self.cli("restore --data FILE")
        [(method, _, body)] = self.receive("invoices", 1)
        self.assertEqual((planned, method.routing_key, body), (1, "invoice", "soon"))
        self.assertEqual(self.bodies("wait", 1), ["late"])

    def test_priorities_times_counts_and_retry_delays_are_kept(self):
        self.declare("ranked", "amq.topic", "#", max_priority=20)
        self.declare(
            "retried", "amq.topic", "#", delayed_retry_type="all", delayed_retry_min=HOUR_MS
        )
        for priority in (1, 15, 7):
            self.publish(
                "amq.topic", f"key.{priority}", priority, priority=priority, expiration=str(HOUR_MS)
            )
        for queue in ("ranked", "ranked", "retried"):
            self.channel.basic_reject(self.channel.basic_get(queue)[0].delivery_tag)
            self.wait_for(queue, delivered=0)
        before = self.browse("ranked"), self.browse("retried")
        self.round_trip()
        self.assertEqual((self.browse("ranked"), self.browse("retried")), before)
        self.assertEqual(self.bodies("ranked", 3), ["15", "7", "1"])
        self.assertEqual(self.bodies("retried", 2), ["15", "7"])

    def test_a_message_that_was_delivered_is_restored_as_redelivered(self):
        self.declare("held")
        for body in ("delivered", "new"):
            self.publish("", "held", body)
        tag = self.channel.basic_get("held")[0].delivery_tag
        self.cli("backup --data FILE --queue held")
        self.channel.basic_ack(tag)
        self.wait_for("held", delivered=0)
        self.cli("queue purge held")
        self.cli("restore --data FILE")
        flags = [method.redelivered for method, _, _ in self.receive("held", 2)]
        self.assertEqual(flags, [True, False])

    def test_the_history_of_a_dead_letter_continues(self):
        self.declare("loop", dead_letter_exchange="")
        self.publish("", "loop", "again")
        self.cli("get loop --reject")
        self.wait_for("loop", dead_lettered=1)
        self.round_trip()
        self.cli("get loop --reject")
        [(_, properties, _)] = self.receive("loop", 1)
        self.assertEqual(properties.headers["x-death"][0]["count"], 2)

    def test_an_overdue_delayed_message_stays_behind_its_group(self):
        self.channel.exchange_declare(
            "later", "x-delayed-message", arguments={"x-delayed-type": "direct"}
        )
        self.declare("orders", "later", "order", group_by="header:customer")
        self.declare("mails")
        self.cli("publish --queue mails --count 5000")
        for step, delay in (("created", 0), ("paid", 0), ("archived", 2000)):
            self.publish("later", "order", step, headers={"customer": "ann", "x-delay": delay})
        due = time.monotonic() + 2
        self.back_up_and_lose()
        eventually("the delay has passed", lambda: time.monotonic() > due)
        self.cli("restore --data FILE")
        self.assertEqual(self.bodies("orders", 3), ["created", "paid", "archived"])

    def test_a_queue_over_the_limit_of_its_policy_is_accepted(self):
        self.declare("jobs")
        self.publish("", "jobs", *range(5))
        self.cli("policy set short jobs --max-length 2 --overflow reject-publish")
        self.back_up_and_lose()
        self.cli("restore --data FILE")
        self.assertEqual(self.bodies("jobs", 5), texts(range(5)))

    def test_messages_that_keep_moving_are_in_every_backup(self):
        self.declare("a-target")
        self.declare("z-source", dead_letter_exchange="", dead_letter_routing_key="a-target")
        for number in range(300):
            self.publish("", "z-source", number, expiration=str(1000 + 5 * number))

        def all_have_moved():
            self.file.unlink(missing_ok=True)
            saved = self.cli("backup --data FILE")
            self.assertGreaterEqual(saved["messages"], 300)
            return saved["queues"][1]["messages"] == 0

        eventually("the source is empty", all_have_moved)

    def test_a_user_without_the_right_is_told_what_is_not_kept(self):
        self.cluster.add_user("app", "secret", pattern=None)
        self.cli("user permit app --read jobs --write jobs")
        login = "--user app --password-file -"
        self.declare("jobs", "amq.topic", "#")
        self.declare("private")
        self.publish("amq.topic", "key", "one")
        self.assertEqual(self.cli(f"backup --data FILE {login}", "secret")["warnings"], [])
        self.assertIn(
            "administrator", self.attempt(f"backup --all FILE.all {login}", "secret").stderr
        )
        self.cli("queue purge jobs")
        said = self.attempt(f"restore --data FILE {login}", "secret")
        self.assertRegex(said.stderr, "lose their exchange, routing key.*only an administrator")
        [(method, _, body)] = self.receive("jobs", 1)
        self.assertEqual((said.returncode, method.routing_key, body), (0, "jobs", "one"))
        self.cli("policy set wait jobs --message-ttl 1h --dead-letter-exchange amq.topic")
        self.publish("amq.topic", "key", "two")
        self.cli(f"backup --data FILE.wait {login}", "secret")
        self.cli("queue purge jobs")
        refused = self.attempt(f"restore --data FILE.wait {login}", "secret")
        self.assertIn("must be imported with their routing keys", refused.stderr)

    def test_a_partial_restore_keeps_the_ttl_that_ends_a_wait(self):
        self.cluster.add_user("retrier", "secret", pattern=None)
        restore = "restore --data FILE --user retrier --password-file - --queue"
        self.declare("wait", dead_letter_exchange="", dead_letter_routing_key="jobs")
        self.declare("keyed", dead_letter_exchange="amq.topic")
        for queue in ("wait", "keyed"):
            self.publish("", queue, "retry", expiration="3600000")
        self.back_up_and_lose()
        self.cli("user permit retrier --read .* --write .*")
        self.cli(f"{restore} wait", "secret")
        [(_, properties, _)] = self.receive("wait", 1)
        self.assertEqual(properties.expiration, "3600000")
        self.assertIn("with their routing keys", self.attempt(f"{restore} keyed", "secret").stderr)


class Streams(BackupTest):
    brokers = 3

    def describe(self):
        return self.cli("stream describe events") | {"bytes": None}

    def test_a_cursor_keeps_its_offset_and_its_gaps(self):
        self.declare("events", queue_type="stream")
        self.publish("", "events", *range(6))
        got = self.receive("events", 6, ack=False, stream_cursor="billing", stream_offset="first")
        for number in (0, 1, 3):
            self.channel.basic_ack(got[number][0].delivery_tag)
        eventually("the acks are stored", lambda: self.describe()["cursors"][0]["lag"] == 3)
        self.round_trip()
        self.assertEqual(self.bodies("events", 3, stream_cursor="billing"), ["2", "4", "5"])

    def test_a_stream_at_its_size_limit_keeps_its_offsets_and_times(self):
        self.declare("events", "amq.topic", "#", queue_type="stream", max_length_bytes=25_000)
        self.publish("amq.topic", "new", *(f"{number:10000}" for number in range(20)))
        eventually("retention has caught up", lambda: len(self.browse("events")) == 3)
        before = self.describe(), self.browse("events")
        self.round_trip()
        self.assertEqual((self.describe(), self.browse("events")), before)
        self.publish("amq.topic", "new", 20)
        self.assertEqual(self.bodies("events", 3, stream_offset=18), ["18", "19", "20"])

        self.assertIn("--append", self.attempt("restore --data FILE").stderr)
        [warning] = self.cli("restore --data FILE --append")["warnings"]
        self.assertIn("offsets, times and cursors are not kept", warning)
        self.assertEqual(self.describe()["next_offset"], 24)

    def test_an_emptied_stream_continues_at_its_next_offset(self):
        self.declare("events", queue_type="stream", max_age="1s")
        self.publish("", "events", *range(3))
        eventually("retention has removed all", lambda: not self.browse("events"))
        self.round_trip()
        self.assertEqual(self.describe()["next_offset"], 3)


class WholeCluster(BackupTest):
    def test_a_restore_that_failed_in_one_virtual_host_resumes_there(self):
        there = f"--vhost={self.vhost}"
        for host in ("--vhost=/", there):
            self.cluster.cli("queue", "declare", "jobs", host)
            self.cluster.cli("publish", "--queue=jobs", "--count=1", "--size=2MiB", host)
        self.cli("cluster config set message-bytes-max 1MiB")
        self.cli("backup --all FILE")
        self.assertEqual(self.file.stat().st_mode & 0o777, 0o700)
        self.assertIn("already exists", self.attempt("backup --all FILE").stderr)
        files = set(self.file.iterdir())
        with closing(Cluster(1)) as self.cluster:
            self.cli("queue declare jobs")
            self.cli("publish --queue jobs obstacle")
            for line in ("restore --all FILE --dry-run", "restore --all FILE"):
                self.assertIn("holds 1 message", self.attempt(line).stderr)
            self.assertEqual(set(self.file.iterdir()), files, "the refused restore has begun")
            self.cli("queue purge jobs")
            self.cli("policy set cap jobs --max-bytes 1KiB --overflow reject-publish")
            self.assertIn("nothing was published", self.attempt("restore --all FILE").stderr)
            self.assertNotEqual(set(self.file.iterdir()), files, "there is no progress file")
            self.cli("policy delete cap")
            self.assertEqual(self.cli("restore --all FILE")["messages"], 2)
            self.assertEqual(self.cli("backup --all FILE.again")["messages"], 2)
        self.assertEqual(set(self.file.iterdir()), files)


class Memory(unittest.TestCase):
    def setUp(self):
        server = self.enterContext(Server("--memory-limit=128MiB", admin=("admin", "secret")))
        self.path = server.path
        self.log = self.path / "cli.log"
        self.flags = ["--connect", server.addresses["clients"], *server.client_flags]

    def cli(self, *words):
        """Runs a command, and returns its peak resident memory in MiB."""
        command = [binary(), *words, *self.flags]
        with self.log.open("w") as output:
            redirects = [(os.POSIX_SPAWN_DUP2, output.fileno(), fd) for fd in (1, 2)]
            pid = os.posix_spawn(binary(), command, os.environ, file_actions=redirects)
        _, status, usage = os.wait4(pid, 0)
        self.assertEqual(status, 0, self.log.read_text())
        return usage.ru_maxrss // 1024

    def test_a_backlog_need_not_fit_into_the_broker_or_the_commands(self):
        backup = str(self.path / "backup")
        self.cli("queue", "declare", "large")
        self.cli("publish", "--queue=large", "--count=10000", "--size=16KiB")
        self.assertLess(self.cli("backup", "--all", backup), 128)
        self.cli("queue", "delete", "large")
        self.assertLess(self.cli("restore", "--all", backup), 128)
        self.cli("queue", "describe", "large", "--json")
        self.assertIn('"ready":10000', self.log.read_text())

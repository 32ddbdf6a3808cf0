"""Backups that are taken while applications move orders from one queue to the next."""

import os
import signal
import subprocess
import threading
import time

import pika
from harness import TIMEOUT_SECONDS, binary, eventually
from harness.backup_setup import BackupTest

ORDERS = 2_000
BALLAST = 24
KEY = "x-deduplication-header"
DEDUPLICATING = {"message_deduplication": True, "cache_ttl": 3_600_000}
# Queues are saved by name. Each stage is therefore saved before the stage that feeds it.
SHIPPED, BILLED, PLACED = "a-shipped", "c-billed", "e-placed"


class Pipeline(BackupTest):
    def open_channel(self):
        parameters = pika.URLParameters(self.cluster.broker(1).amqp_url)
        parameters.virtual_host, parameters.heartbeat = self.vhost, 0
        return pika.BlockingConnection(parameters).channel()

    def work(self, source, target, stop):
        """Publishes each order with a confirm, and only then acks it."""
        channel = self.open_channel()
        channel.confirm_delivery()
        channel.basic_qos(prefetch_count=5)
        deliveries = channel.consume(source, inactivity_timeout=0.1)
        for method, _, body in deliveries:
            if stop.is_set():
                break
            if method:
                keyed = pika.BasicProperties(headers={KEY: body.decode().strip()})
                channel.basic_publish("", target, body, keyed, mandatory=True)
                channel.basic_ack(method.delivery_tag)
        channel.connection.close()

    def start_workers(self):
        """Returns the function that stops them."""
        stop = threading.Event()
        stages = ((PLACED, BILLED, stop), (BILLED, SHIPPED, stop))
        workers = [threading.Thread(target=self.work, args=stage) for stage in stages]
        for worker in workers:
            worker.start()

        def stop_workers():
            stop.set()
            for worker in workers:
                worker.join(TIMEOUT_SECONDS)

        self.addCleanup(stop_workers)
        return stop_workers

    def test_every_order_of_three_stages_is_shipped_after_a_restore(self):
        self.declare(PLACED)
        self.declare(BILLED, **DEDUPLICATING)
        self.declare(SHIPPED)
        for ballast in ("b-ballast", "d-ballast"):
            self.declare(ballast)
            self.publish("", ballast, *["x" * (1 << 19)] * BALLAST)
        orders = [str(order) for order in range(ORDERS)]
        self.cli(f"publish --queue {PLACED}", "\n".join(orders))

        stop_workers = self.start_workers()
        eventually("an order is shipped", lambda: self.counts(SHIPPED)["ready"] > 0)
        self.assertEqual(self.cli("backup --data FILE")["warnings"], [])
        stop_workers()
        for queue in (PLACED, BILLED, SHIPPED, "b-ballast", "d-ballast"):
            self.channel.queue_delete(queue)
            self.declare(queue, **(DEDUPLICATING if queue == BILLED else {}))
        self.cli("restore --data FILE")
        self.assertGreater(self.counts(PLACED)["ready"], 0, "the backup came after the last order")

        self.start_workers()
        missing = set(orders)
        deliveries = self.channel.consume(SHIPPED, auto_ack=True, inactivity_timeout=TIMEOUT_SECONDS)
        for method, _, body in deliveries:
            self.assertIsNotNone(method, f"{len(missing)} orders were never shipped")
            missing.discard(body.decode().strip())
            if not missing:
                break


class SuspendedBackup(BackupTest):
    """Things happen to a queue after the backup has taken its cut, and before the queue's turn."""

    def suspend_backup(self, *options):
        """Stops a backup while it reads the first queue, which is named `ballast`."""
        self.declare("ballast")
        self.publish("", "ballast", *["x" * (1 << 19)] * BALLAST)
        part = self.file.with_name(f"{self.file.name}.part")
        command = [binary(), "backup", "--data", self.file, "--vhost", self.vhost, *options]
        command += ["--connect", self.cluster.broker(1).address]

        def written():
            try:
                return part.stat().st_size
            except FileNotFoundError:
                return 0

        def attempt():
            backup = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
            self.addCleanup(backup.communicate)
            self.addCleanup(backup.kill)
            while written() < 1 << 20 and backup.poll() is None:
                time.sleep(0.001)
            if backup.returncode is None:
                os.kill(backup.pid, signal.SIGSTOP)
                os.waitid(os.P_PID, backup.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
                if 0 < written() < (BALLAST - 2) << 19:
                    return backup
            self.assert_succeeds(backup)
            self.file.unlink()
            return None

        return eventually("a backup is suspended in its first queue", attempt)

    def finish(self, backup):
        """Returns its exit status and its errors."""
        backup.send_signal(signal.SIGCONT)
        errors = backup.communicate(timeout=TIMEOUT_SECONDS)[1]
        return backup.returncode, errors

    def assert_succeeds(self, backup):
        status, errors = self.finish(backup)
        self.assertEqual(status, 0, errors)

    def restore_after(self, backup, queue, **arguments):
        self.assert_succeeds(backup)
        self.channel.queue_delete(queue)
        self.declare(queue, **arguments)
        self.cli(f"restore --data FILE --queue {queue}")

    def assert_fails_for_disk_space(self, backup):
        status, errors = self.finish(backup)
        self.assertNotEqual(status, 0)
        self.assertIn("low on disk space", errors)
        self.assertFalse(self.file.exists())

    def lose_disk_space(self):
        self.cluster.cli("cluster", "config", "set", "disk-free-min", "1024GiB")
        self.addCleanup(self.regain_disk_space)

    def regain_disk_space(self):
        self.cluster.cli("cluster", "config", "unset", "disk-free-min")
        eventually("the alarm ends", lambda: not self.http.get("/api/nodes").json[0]["disk_free_alarm"])

    def test_reader_without_tags_saves_what_is_acked_meanwhile_and_nothing_later(self):
        self.declare("jobs")
        self.publish("", "jobs", 1, 2, 3)
        self.cluster.add_user("saver", "secret", pattern=None)
        self.cli("user permit saver --read .*")
        password = self.cluster.path / "password"
        password.write_text("secret")
        backup = self.suspend_backup("--user", "saver", "--password-file", password)
        self.publish("", "jobs", 4)
        self.assertEqual(self.bodies("jobs", 4), ["1", "2", "3", "4"])
        self.wait_for("jobs", settled=4)
        self.restore_after(backup, "jobs")
        self.assertEqual(self.counts("jobs")["ready"], 3)
        self.assertEqual(self.bodies("jobs", 3), ["1", "2", "3"])

    def test_cancelled_message_is_restored_with_its_due_time(self):
        self.declare("jobs")
        self.cli("publish --queue jobs --delay 1h", "later")
        backup = self.suspend_backup()
        self.channel.queue_purge("jobs")
        self.restore_after(backup, "jobs")
        self.wait_for("jobs", delayed=1)

    def test_keys_are_those_of_the_beginning_even_if_the_queue_forgets_them(self):
        def pass_through(key):
            self.publish("", "jobs", key, headers={KEY: key})
            self.assertEqual(self.bodies("jobs", 1), [key])

        self.declare("jobs", cache_size=1, **DEDUPLICATING)
        pass_through("early")
        self.wait_for("jobs", settled=1)
        backup = self.suspend_backup()
        pass_through("late")
        pass_through("later")
        self.restore_after(backup, "jobs", cache_size=1, **DEDUPLICATING)
        for key in ("early", "later"):
            self.publish("", "jobs", key, headers={KEY: key})
        self.assertEqual(self.bodies("jobs", 1), ["later"])

    def test_cursor_is_that_of_the_beginning(self):
        def read(count, lag):
            self.bodies("events", count, stream_cursor="billing", stream_offset="first")
            describe = "stream describe events"
            eventually("the cursor moves", lambda: self.cli(describe)["cursors"][0]["lag"] == lag)

        self.declare("events", queue_type="stream")
        self.publish("", "events", 1)
        read(1, lag=0)
        self.publish("", "events", 2, 3)
        backup = self.suspend_backup()
        self.publish("", "events", 4)
        read(3, lag=0)
        self.restore_after(backup, "events", queue_type="stream")
        self.assertEqual(self.cli("stream describe events")["cursors"][0]["lag"], 2)
        self.assertEqual(self.bodies("events", 2, stream_cursor="billing"), ["2", "3"])

    def test_low_disk_space_resumes_retention_and_fails_the_backup(self):
        self.declare("events", queue_type="stream", max_length_bytes=1 << 20)
        self.publish("", "events", "first")
        backup = self.suspend_backup()
        self.publish("", "events", *["x" * (1 << 19)] * 8)
        self.assertEqual(self.counts("events")["expired"], 0)
        self.lose_disk_space()
        eventually("the stream is trimmed", lambda: self.counts("events")["expired"] > 0)
        self.assert_fails_for_disk_space(backup)

    def test_low_disk_space_drops_kept_messages_and_fails_the_backup(self):
        self.declare("jobs", dead_letter_exchange="none")
        self.publish("", "jobs", 1)
        [(method, _, _)] = self.receive("jobs", 1, ack=False)
        self.channel.basic_reject(method.delivery_tag, requeue=False)
        eventually("it is kept", lambda: self.http.get(f"/api/queues/{self.vhost}/jobs").json.get("kept"))
        backup = self.suspend_backup()
        self.lose_disk_space()
        self.wait_for("jobs", dropped=1)
        self.assert_fails_for_disk_space(backup)

    def test_low_disk_space_fails_no_backup_that_holds_nothing(self):
        self.declare("events", queue_type="stream", max_length_bytes=1 << 20)
        self.declare("jobs")
        for queue in ("events", "jobs"):
            self.publish("", queue, 1)
        self.lose_disk_space()
        eventually("the alarm begins", lambda: self.http.get("/api/nodes").json[0]["disk_free_alarm"])
        self.assertEqual(self.cli("backup --data FILE")["messages"], 2)

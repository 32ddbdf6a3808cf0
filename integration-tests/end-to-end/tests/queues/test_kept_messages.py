"""The messages that a queue keeps instead of dropping them, and retries that lack their mark."""

import unittest

import pika
from harness import eventually
from harness.backup_setup import BackupTest

KEY = "x-deduplication-header"
NOTE = "x-bellwether-kept"
REBUILT_RETRIES_MAX = 20


class KeptTest(BackupTest):
    def get(self, queue):
        def attempt():
            got = self.channel.basic_get(queue)
            return got if got[0] else None

        return eventually("a message arrives", attempt)

    def reject(self, queue, *bodies):
        for body in bodies:
            self.publish("", queue, body)
            self.channel.basic_reject(self.get(queue)[0].delivery_tag, requeue=False)

    def wait_for_kept(self, queue, **causes):
        def kept():
            return self.http.get(f"/api/queues/{self.vhost}/{queue}").json.get("kept", {"messages": 0})

        eventually(f"{queue} keeps {causes}", lambda: causes.items() <= kept().items())


class DeadLetters(KeptTest):
    def test_rejected_jobs_reach_a_late_queue_and_expired_ones_do_not(self):
        self.declare("jobs", dead_letter_exchange="failures")
        self.publish("", "jobs", "stale", expiration="1")
        self.wait_for("jobs", dropped=1)
        self.reject("jobs", 1, 2)
        self.wait_for_kept("jobs", rejected=2)
        self.assertIn("keeps 2 messages that consumers rejected", str(self.cli("queue explain jobs")))
        self.channel.exchange_declare("failures", "fanout")
        self.declare("failed", "failures")
        self.assertEqual(self.bodies("failed", 2), ["1", "2"])
        self.wait_for_kept("jobs", messages=0)

    def test_at_most_once_drops_them(self):
        for kind in ("classic", "quorum"):
            self.declare(kind, queue_type=kind, dead_letter_exchange="none", dead_letter_strategy="at-most-once")
            self.reject(kind, 1)
            self.wait_for(kind, dropped=1, dead_letters_waiting=0)

    def test_they_fill_no_queue_and_a_redrive_returns_them_as_they_were(self):
        full = {"max_length": 2, "overflow": "reject-publish"}
        self.declare("jobs", dead_letter_exchange="none", dead_letter_routing_key="other", **full)
        for number in range(3):
            self.reject("jobs", number)
            self.wait_for_kept("jobs", rejected=number + 1)
        self.assertIn("is full", self.attempt("queue redrive jobs").stderr)
        got = [(method.exchange, method.routing_key, body) for method, _, body in self.receive("jobs", 2)]
        self.assertEqual(got, [("", "jobs", "0"), ("", "jobs", "1")])
        self.wait_for("jobs", delivered=0, dead_letters_waiting=1)
        report = self.expect(200, self.http.post(f"/api/bellwether/queues/{self.vhost}/jobs/redrive", {}))
        self.assertEqual(report["moved"], {"jobs": 1})
        self.assertEqual(self.bodies("jobs", 1), ["2"])

    def test_they_delay_no_expiry_and_only_the_cli_counts_them_in_a_deletion(self):
        self.declare("expiring", dead_letter_exchange="none", expires=2_000)
        self.declare("jobs", dead_letter_exchange="none")
        for queue in ("expiring", "jobs"):
            self.reject(queue, 1)
        self.wait_for_kept("jobs", rejected=1)
        self.assertIn("is not deleted", self.attempt("queue delete jobs --if-empty").stderr)
        self.channel.queue_delete("jobs", if_empty=True)
        eventually("both are gone", lambda: not self.http.get(f"/api/queues/{self.vhost}").json)

    def test_they_give_way_at_a_tenants_limit_oldest_first(self):
        self.expect(204, self.http.put(f"/api/vhost-limits/{self.vhost}/max-bytes", {"value": 100_000}))
        self.declare("jobs", dead_letter_exchange="none")
        self.reject("jobs", *(f"{number:<10000}" for number in range(30)))
        eventually("most are dropped", lambda: self.counts("jobs")["dropped"] >= 20)
        self.cli("queue redrive jobs")
        numbers = [int(body) for body in self.bodies("jobs", self.counts("jobs")["ready"])]
        self.assertGreater(len(numbers), 0)
        self.assertEqual(numbers, list(range(30 - len(numbers), 30)))


class Room(KeptTest):
    """Kept messages displace no others. Sources and targets have their leaders on several brokers."""

    brokers = 3

    def drain(self, queue, count):
        return [body.decode().strip() for body in (self.take(queue) for _ in range(count))]

    def take(self, queue):
        method, _, body = self.get(queue)
        self.channel.basic_ack(method.delivery_tag)
        return body

    def test_several_sources_fill_only_the_room_of_their_target(self):
        sources = ("a", "b", "c", "d")
        self.channel.exchange_declare("failures", "fanout")
        for source in sources:
            self.declare(source, dead_letter_exchange="failures")
            self.reject(source, *(f"{source}{number}" for number in range(3)))
            self.wait_for_kept(source, rejected=3)
        self.declare("failed", max_length=8)
        self.publish("", "failed", *["live"] * 4)
        self.channel.queue_bind("failed", "failures")
        self.wait_for("failed", ready=8)
        got = self.drain("failed", 16)
        self.assertEqual(got[:4], ["live"] * 4)
        self.assertEqual(sorted(got[4:]), [f"{source}{number}" for source in sources for number in range(3)])
        self.wait_for("failed", ready=0, dropped=0)

    def test_they_wait_for_bytes_and_block_no_publisher(self):
        for overflow in ("drop-head", "reject-publish"):
            source, target = f"jobs-{overflow}", f"failed-{overflow}"
            self.channel.exchange_declare(overflow, "fanout")
            self.declare(source, dead_letter_exchange=overflow, max_length=1, overflow="reject-publish")
            for number in range(3):
                self.reject(source, f"old{number}")
                self.wait_for_kept(source, rejected=number + 1)
            self.declare(target, max_length_bytes=10, overflow=overflow)
            self.publish("", target, "live")
            self.channel.queue_bind(target, overflow)
            self.wait_for(target, ready=2)
            self.wait_for_kept(source, rejected=2)
            self.publish("", source, "new")
            self.assertEqual(self.drain(source, 1), ["new"])
            self.assertEqual(self.drain(target, 4), ["live", "old0", "old1", "old2"])

    def test_restored_ones_wait_for_room_too(self):
        self.channel.exchange_declare("failures", "fanout", durable=True)
        self.declare("jobs", dead_letter_exchange="failures")
        self.reject("jobs", 0, 1, 2)
        self.wait_for_kept("jobs", rejected=3)
        self.declare("failed", max_length=2)
        self.publish("", "failed", "live", "live")
        self.channel.queue_bind("failed", "failures")
        self.cli("backup --data FILE")
        self.channel.queue_delete("jobs")
        self.channel.queue_purge("failed")
        self.declare("jobs", dead_letter_exchange="failures")
        self.cli("restore --data FILE")
        self.wait_for_kept("jobs", rejected=3)
        self.assertEqual(self.drain("failed", 5), ["live", "live", "0", "1", "2"])

    def test_an_empty_target_with_a_small_byte_limit_gets_them(self):
        self.cli("exchange declare failures --kind fanout")
        self.declare("jobs", dead_letter_exchange="failures")
        self.reject("jobs", 0, 1)
        self.wait_for_kept("jobs", rejected=2)
        self.cli("queue declare failed --max-bytes 4000")
        self.channel.queue_bind("failed", "failures")
        self.assertEqual(self.drain("failed", 2), ["0", "1"])

    def test_a_redrive_moves_what_fits_and_names_the_rest(self):
        for queue, limit in (("counted", {"max_length": 4}), ("sized", {"max_length_bytes": 4_500})):
            self.declare(queue, dead_letter_exchange="none", **limit)
            self.reject(queue, *(f"{number:<1000}" for number in range(3)))
            self.wait_for_kept(queue, rejected=3)
            self.publish("", queue, *[f"{'live':<1000}"] * 3)
            redrive = self.attempt(f"queue redrive {queue}")
            self.assertNotEqual(redrive.returncode, 0)
            self.assertRegex(redrive.stderr, "is full.* still keeps 2")
            self.assertEqual(self.drain(queue, 4), ["live"] * 3 + ["0"])
            self.cli(f"queue redrive {queue}")
            self.assertEqual(self.drain(queue, 2), ["1", "2"])


class Operations(KeptTest):
    def test_a_redrive_counts_bytes_as_the_limit_does(self):
        self.declare("jobs", dead_letter_exchange="none", max_length_bytes=10)
        for body in ("12345", "67890"):
            self.publish("", "jobs", body, headers={"note": "x" * 200})
            self.channel.basic_reject(self.get("jobs")[0].delivery_tag, requeue=False)
        self.wait_for_kept("jobs", rejected=2)
        self.assertEqual(self.cli("queue redrive jobs")["moved"], {"jobs": 2})
        self.assertEqual(self.bodies("jobs", 2), ["12345", "67890"])

    def test_a_policy_with_at_most_once_discards_only_them(self):
        for kind in ("classic", "quorum"):
            self.declare(kind, queue_type=kind, dead_letter_exchange="none")
            self.reject(kind, 1, 2)
            self.publish("", kind, "live")
            self.wait_for_kept(kind, rejected=2)
        policy = {"pattern": "", "definition": {"dead-letter-strategy": "at-most-once"}}
        self.expect(201, self.http.put(f"/api/policies/{self.vhost}/discard", policy))
        for kind in ("classic", "quorum"):
            self.wait_for(kind, dropped=2, dead_letters_waiting=0, ready=1)

    def test_a_restore_after_a_purge_stores_only_those_that_have_left(self):
        self.declare("jobs", dead_letter_exchange="none")
        self.reject("jobs", 1, 2, 3)
        self.publish("", "jobs", "a", "b")
        self.wait_for_kept("jobs", rejected=3)
        self.cli("backup --data FILE")
        self.cli("queue redrive jobs --max 1")
        self.cli("queue purge jobs")
        [warning] = self.cli("restore --data FILE")["warnings"]
        self.assertIn("still keeps 2 messages", warning)
        self.wait_for_kept("jobs", rejected=3)
        self.cli("queue redrive jobs")
        self.assertEqual(self.bodies("jobs", 5), ["a", "b", "2", "3", "1"])

    def test_an_appending_restore_does_not_double_them(self):
        self.declare("jobs", dead_letter_exchange="none")
        self.reject("jobs", 1, 2)
        self.publish("", "jobs", "a")
        self.wait_for_kept("jobs", rejected=2)
        self.cli("backup --data FILE")
        self.cli("restore --data FILE --append")
        self.wait_for("jobs", ready=2, dead_letters_waiting=2)

    def test_a_routine_redrive_revives_nothing_that_was_rejected_from_a_dlq(self):
        self.channel.exchange_declare("failures", "direct")
        self.channel.exchange_declare("all", "fanout")
        self.channel.exchange_bind("all", "failures", "failed")
        self.declare("dlq", "all", dead_letter_exchange="none")
        self.declare("work", dead_letter_exchange="failures", dead_letter_routing_key="failed")
        self.reject("work", "hopeless", "fixed")
        self.channel.basic_reject(self.get("dlq")[0].delivery_tag, requeue=False)
        self.wait_for_kept("dlq", rejected=1)
        self.wait_for("dlq", ready=1)
        self.assertEqual(self.cli("queue redrive dlq")["moved"], {"work": 1})
        self.assertIn("1 kept message stays", self.attempt("queue redrive dlq").stderr)
        self.assertIn("redrive dlq --died-in dlq", str(self.cli("queue explain dlq")))
        path = f"/api/bellwether/queues/{self.vhost}/dlq/redrive"
        report = self.expect(200, self.http.post(path, {}))
        self.assertEqual((report["moved"], report["kept_left"]), ({}, 1))
        self.assertEqual(self.cli("queue redrive dlq --died-in dlq")["moved"], {"dlq": 1})
        self.channel.basic_reject(self.get("dlq")[0].delivery_tag, requeue=False)
        self.wait_for_kept("dlq", rejected=1)
        self.assertEqual(self.expect(200, self.http.post(path, {"kept": True}))["moved"], {"dlq": 1})
        self.assertEqual(self.counts("work")["ready"], 1)

    def test_a_queue_behind_another_key_of_a_dead_letter_exchange_is_no_dlq(self):
        self.declare("other", dead_letter_exchange="amq.direct", dead_letter_routing_key="failed")
        self.declare("jobs", "amq.direct", "jobs", dead_letter_exchange="none")
        self.reject("jobs", 1)
        self.wait_for_kept("jobs", rejected=1)
        self.assertIn("'`bellwether queue redrive jobs --vhost", str(self.cli("queue explain jobs")))
        self.assertEqual(self.cli("queue redrive jobs")["moved"], {"jobs": 1})


class Failover(KeptTest):
    brokers = 3

    def test_they_stay_harmless_on_a_new_leader_even_without_their_exchange(self):
        policy = f"/api/policies/{self.vhost}/failures"
        self.expect(201, self.http.put(policy, {"pattern": "", "definition": {"dead-letter-exchange": "none"}}))
        self.declare("jobs", queue_type="quorum", max_length=2, overflow="reject-publish")
        for number in range(3):
            self.reject("jobs", number)
            self.wait_for_kept("jobs", rejected=number + 1)
        status = self.attempt("cluster status --check")
        self.assertEqual(status.returncode, 0, status.stdout)
        self.expect(204, self.http.delete(policy))
        self.disconnect()
        killed = self.cluster.kill(self.leader("jobs"))
        self.cluster.wait_for_restart(killed)
        self.wait_for("jobs", dead_letters_waiting=3)
        self.wait_for_kept("jobs", rejected=3)
        self.connect()
        self.publish("", "jobs", "new")
        self.assertEqual(self.bodies("jobs", 1), ["new"])
        self.wait_for("jobs", ready=0, delivered=0)
        self.channel.queue_delete("jobs", if_empty=True)

    def leader(self, queue):
        return int(self.http.get(f"/api/queues/{self.vhost}/{queue}").json["leader"].partition("@")[2])


class DelayedMessages(KeptTest):
    def test_only_a_mandatory_message_waits_for_a_route(self):
        self.channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
        delayed = pika.BasicProperties(headers={"x-delay": 10})
        self.channel.basic_publish("later", "", "optional", delayed)
        self.channel.basic_publish("later", "", "amqp", delayed, mandatory=True)
        self.wait_for("amq.bellwether.delayed.later", dropped=1)
        self.wait_for_kept("amq.bellwether.delayed.later", delayed=1)
        self.round_trip()
        self.wait_for_kept("amq.bellwether.delayed.later", delayed=1)
        self.declare("reminders", "later")
        [(_, properties, body)] = self.receive("reminders", 1)
        self.assertEqual((properties.headers, body), ({"x-delay": -10}, "amqp"))

    def test_a_native_mandatory_message_is_kept_too(self):
        self.channel.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
        self.cli("publish --exchange later --mandatory --header x-delay=10 job")
        self.wait_for_kept("amq.bellwether.delayed.later", delayed=1)


class RebuiltRetries(KeptTest):
    def retry(self, *attempts):
        """Takes the job, publishes these copies without its headers, and acks it."""
        method, _, body = self.get("jobs")
        self.publish("", "jobs", *attempts, headers={KEY: "a"})
        self.channel.basic_ack(method.delivery_tag)
        return body.decode()

    def test_one_copy_per_original_is_stored_up_to_the_limit(self):
        self.declare("jobs", message_deduplication=True)
        self.publish("", "jobs", 0, headers={KEY: "a"})
        for attempt in range(REBUILT_RETRIES_MAX + 1):
            self.assertEqual(self.retry(attempt + 1, attempt + 1), str(attempt))
        self.wait_for("jobs", ready=0, delivered=0, dead_letters_waiting=1)
        self.wait_for_kept("jobs", retries=1)
        self.assertEqual(self.cli("queue redrive jobs")["moved"], {"jobs": 1})
        self.assertEqual(self.retry("again"), str(REBUILT_RETRIES_MAX + 1))
        self.assertEqual(self.bodies("jobs", 1), ["again"])

    def test_a_kept_copy_pushes_no_message_out_of_a_full_queue(self):
        self.declare("jobs", message_deduplication=True, cache_ttl=3_600_000, max_length=1)
        self.publish("", "jobs", 0, headers={KEY: "a"})
        self.get("jobs")
        self.publish("", "jobs", "waiting", headers={KEY: "b"})
        self.publish("", "jobs", *range(20), headers={KEY: "a"})
        self.wait_for("jobs", dropped=19, dead_letters_waiting=1)
        self.assertEqual(self.get("jobs")[2], b"waiting")

    def test_with_a_window_the_newest_copy_is_kept_and_is_no_dead_letter(self):
        self.declare("failed", "amq.fanout")
        self.declare("jobs", message_deduplication=True, cache_ttl=3_600_000, dead_letter_exchange="amq.fanout")
        self.publish("", "jobs", 0, headers={KEY: "a"})
        self.retry(1, 2, 3)
        self.wait_for("jobs", ready=0, delivered=0, dropped=2, dead_letters_waiting=1)
        self.round_trip()
        self.wait_for_kept("jobs", retries=1)
        self.cli("queue redrive jobs")
        [(_, properties, body)] = self.receive("jobs", 1)
        self.assertEqual((body, NOTE in properties.headers), ("3", False))
        self.assertEqual(self.counts("failed")["enqueued"], 0)


if __name__ == "__main__":
    unittest.main()

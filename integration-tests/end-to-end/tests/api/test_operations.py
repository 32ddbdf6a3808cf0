"""The routes under /api/bellwether."""

import base64

from harness import eventually
from harness.queue_setup import QueueTest

QUEUES = "/api/bellwether/queues/%2F"


class Operations(QueueTest):
    def move(self, queue, operation="move", status=200, **order):
        return self.expect(status, self.http.post(f"{QUEUES}/{queue}/{operation}", order))

    def test_browsing_pages_through_a_queue_and_delivers_nothing(self):
        self.declare("paged")
        self.publish("paged", "a", "b", "c")
        first = self.browse("paged", "?limit=2")
        second = self.browse("paged", f"?limit=2&from={first['next']}")
        messages = first["items"] + second["items"]
        self.assertEqual([m["body_text"] for m in messages], ["a", "b", "c"])
        self.assertIsNone(second["next"])
        self.assertEqual([m["redelivered"] for m in self.browse("paged")["items"]], [False] * 3)
        self.expect(400, self.http.get(f"{QUEUES}/paged/messages?limit=101"))

    def test_messagepack_is_decoded_and_large_integers_stay_exact(self):
        self.declare("typed")
        body = base64.b64encode(b"\x91\xcf" + b"\xff" * 8).decode()
        properties = {"content_type": "application/msgpack", "headers": {"id": 2**60 + 1}}
        self.publish("typed", body, encoding="base64", **properties)
        [message] = self.browse("typed")["items"]
        self.assertEqual(message["body_decoded"], f"[{2**64 - 1}]")
        self.assertEqual(message["headers"], {"id": str(2**60 + 1)})

    def test_a_move_keeps_to_its_maximum_and_its_range(self):
        self.declare("from")
        self.declare("to")
        self.publish("from", "a", "b", "c", "d")
        self.assertEqual(self.move("from", destination="to", max=1)["moved"], {"to": 1})
        offset = self.browse("from")["items"][-2]["offset"]
        self.move("from", destination="to", **{"from": offset, "until": offset + 1})
        self.wait_for("to", ["a", "c"])
        self.wait_for("from", ["b", "d"])

    def test_a_move_of_several_batches_moves_each_message_once(self):
        self.declare("long")
        self.declare("target")
        self.cluster.cli("publish", "--queue", "long", *["m"] * 2500)
        reports = [self.move("long", destination="target")]
        while (last := reports[-1])["next"] is not None:
            rest = {"from": last["next"], "until": last["until"]}
            reports.append(self.move("long", destination="target", **rest))
        self.assertEqual(sum(report["moved"].get("target", 0) for report in reports), 2500)
        queue = "/api/queues/%2F/target"
        eventually("they arrive", lambda: self.http.get(queue).json.get("messages") == 2500)
        self.assertEqual(self.bodies("long"), [])

    def test_a_move_into_a_full_queue_reports_what_it_did(self):
        self.declare("many")
        self.declare("small", max_length=2, overflow="reject-publish")
        self.publish("many", "a", "b", "c")
        report = self.move("many", destination="small")
        self.assertEqual(report["moved"], {"small": 2})
        self.assertIn("is full", report["error"])
        self.wait_for("many", ["c"])

    def test_a_bad_move_changes_nothing(self):
        self.declare("kept")
        self.declare("other")
        self.publish("kept", "a")
        self.move("kept", status=400, destination="kept")
        self.move("kept", status=400, destination="other", maximum=0)
        self.move("kept", status=404, destination="absent")
        self.move("kept", "redrive", status=400, reason="tired")
        self.assertEqual(self.bodies("kept"), ["a"])

    def test_a_redrive_leaves_what_has_nowhere_to_go(self):
        self.declare("dead")
        self.publish("dead", "not a dead letter")
        self.dead_letter("jobs", "dead", "job")
        self.dead_letter("gone", "dead", "orphan")
        self.expect(204, self.http.delete("/api/queues/%2F/gone"))
        self.assertEqual(self.move("dead", "redrive", reason="expired")["moved"], {})
        report = self.move("dead", "redrive")
        self.assertEqual((report["moved"], report["missing"]), ({"jobs": 1}, {"gone": 1}))
        self.wait_for("jobs", ["job"])
        self.wait_for("dead", ["not a dead letter", "orphan"])

    def test_the_routing_test_agrees_with_a_publish(self):
        self.declare("europe")
        binding = {"arguments": {"x-match": "all", "zone": 1}}
        self.expect(201, self.http.post("/api/bindings/%2F/e/amq.headers/q/europe", binding))
        for zone, queues in [(1, ["europe"]), ("1", []), (2, [])]:
            probe = {"headers": {"zone": zone}}
            found = self.http.post("/api/bellwether/exchanges/%2F/amq.headers/route", probe)
            self.assertEqual(self.expect(200, found)["queues"], queues)
            message = {"routing_key": "", "payload": "", "payload_encoding": "string"}
            path = "/api/exchanges/%2F/amq.headers/publish"
            sent = self.expect(200, self.http.post(path, {**message, "properties": probe}))
            self.assertEqual(sent["routed"], bool(queues))

    def test_permissions_apply(self):
        self.declare("mine")
        self.declare("theirs")
        self.publish("mine", "a")
        self.cluster.add_user("ann", "a long password", "management", pattern="mine")
        ann = self.http.as_user("ann", "a long password")
        eventually("ann can log in", lambda: ann.get("/api/whoami").status == 200)
        self.expect(200, ann.get(f"{QUEUES}/mine/messages"))
        self.expect(401, ann.get(f"{QUEUES}/theirs/messages"))
        self.expect(401, ann.post(f"{QUEUES}/mine/move", {"destination": "theirs"}))
        self.expect(401, ann.get("/api/bellwether/issues"))
        self.expect(401, ann.get("/api/bellwether/balance"))
        self.expect(401, ann.put("/api/bellwether/brokers/1/drain", {}))
        self.assertFalse(self.expect(200, ann.get("/api/bellwether/access/%2F/theirs"))["read"])
        self.assertEqual(self.bodies("mine"), ["a"])

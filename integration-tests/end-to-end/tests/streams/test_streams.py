"""Streams and their cursors in the HTTP API and the web UI."""

from harness import eventually, segment
from harness.browser import BrowserTest
from harness.queue_setup import QueueTest
from harness.schedule_setup import operations

MARKUP = "<img src=x onerror=alert(1)>"


def cursors(stream):
    return f"{operations('queues', stream)}/cursors"


class StreamApi(QueueTest):
    def test_a_cursor_is_created_moved_by_its_reader_and_deleted(self):
        self.declare("events", queue_type="stream")
        self.publish("events", "a", "b", "c")
        path = f"{cursors('events')}/billing"
        self.assertEqual(self.expect(200, self.http.put(path, {"position": "1"})), {"offset": 1})
        found = self.expect(200, self.http.get(cursors("events")))
        self.assertEqual((found["first_offset"], found["next_offset"]), (0, 3))
        expected = {"name": "billing", "offset": 1, "lag": 2, "readers": 0}
        self.assertEqual(found["cursors"], [expected])
        read = self.cluster.cli("stream", "read", "events", "--cursor", "billing")
        self.assertEqual(read.split(), ["b", "c"])
        idle = [{**expected, "offset": 3, "lag": 0}]
        eventually("the reader has left", lambda: self.listed("events") == idle)
        self.expect(200, self.http.delete(path))
        self.expect(404, self.http.delete(path))
        self.assertEqual(self.bodies("events"), ["a", "b", "c"])

    def test_bad_requests_change_nothing(self):
        self.declare("kept", queue_type="stream")
        self.declare("plain")
        self.publish("kept", "a")
        for body in [{}, {"position": "soon"}, {"position": "first", "force": True}]:
            self.expect(400, self.http.put(f"{cursors('kept')}/billing", body))
        self.expect(400, self.http.delete("/api/queues/%2F/kept/contents"))
        self.expect(400, self.http.get(cursors("plain")))
        self.expect(404, self.http.get(cursors("missing")))
        self.assertEqual((self.listed("kept"), self.bodies("kept")), ([], ["a"]))

    def listed(self, stream):
        return self.expect(200, self.http.get(cursors(stream)))["cursors"]


class WebUiStreams(BrowserTest, QueueTest):
    def test_declare_a_stream_then_reset_and_delete_a_cursor(self):
        self.log_in()
        self.visit("queues")
        self.browser.click("New queue")
        self.browser.click("Limits, dead letters and other options")
        self.browser.type("[name=type]", "stream")
        self.browser.fill(name="events", max_age="7D")
        self.browser.submit()
        arguments = self.http.get("/api/queues/%2F/events").json["arguments"]
        self.assertEqual(arguments, {"x-queue-type": "stream", "x-max-age": "7D"})
        self.publish("events", "a", "b")
        path = f"{cursors('events')}/{segment(MARKUP)}"
        self.expect(200, self.http.put(path, {"position": "next"}))

        self.browser.click("Cursors", ".tabs a")
        self.browser.see("td", MARKUP)
        self.browser.click("Reset", "td button")
        self.browser.submit()
        self.browser.see("td", "#0")
        self.browser.click("Delete", "td button")
        self.browser.submit()
        self.browser.see(".empty", "No cursors")

        self.declare("waiting")
        self.publish("waiting", "a")
        self.visit()
        # On one broker, another warning names both as under-replicated.
        self.browser.see(".issue", "no consumer is attached — waiting")
        script = "return [...document.querySelectorAll('.issue')].map((row) => row.innerText)"
        rows = self.browser.run(script)
        self.assertFalse([row for row in rows if "no consumer" in row and "events" in row], rows)

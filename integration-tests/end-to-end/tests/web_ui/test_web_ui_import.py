"""What the web UI says before an import or a policy destroys messages."""

import json

from harness import eventually
from harness.browser import BrowserTest
from harness.queue_setup import QueueTest


def policy(name, **definition):
    definition = {key.replace("_", "-"): value for key, value in definition.items()}
    return {"vhost": "/", "name": name, "pattern": f"^{name}$", "definition": definition}


class WebUiImport(BrowserTest, QueueTest):
    def fill(self, queue, count):
        self.expect(201, self.http.put(f"/api/queues/%2F/{queue}", {"durable": True}))
        self.cluster.cli("publish", "--queue", queue, *map(str, range(count)))

    def depth(self, queue):
        return json.loads(self.cluster.cli("queue", "describe", queue, "--json"))["counts"]["ready"]

    def preview(self, **document):
        file = self.cluster.path / f"{self._testMethodName}.json"
        file.write_text(json.dumps(document))
        self.log_in()
        self.visit("definitions")
        self.browser.type("[name=file]", str(file))
        self.browser.click("Preview import")
        self.browser.see(".notice", "Preview: nothing has changed yet")

    def test_the_preview_and_the_dialog_say_what_an_import_destroys(self):
        for queue, count in (("invoices", 100), ("archive", 25), ("capped", 8)):
            self.fill(queue, count)
        self.expect(201, self.http.put("/api/policies/%2F/invoices", policy("invoices", max_length=1000)))
        cap = {"component": "operator_policy", "vhost": "/", "name": "cap", "value": policy("capped", max_length=3)}
        self.preview(policies=[policy("invoices", max_length=10), policy("archive", expires=1000)], parameters=[cap])
        self.browser.see(".notice", "90 from queue invoices")
        self.browser.click("Import", ".notice button")
        for text in ("90 from queue invoices, 5 from queue capped", "deletes queue archive with 25 messages"):
            self.browser.see("dialog .notice", text)
        self.assertFalse(self.browser.has("dialog p", "is deleted."))
        self.assertEqual(self.depth("invoices"), 100)
        self.browser.submit()
        eventually("the limit applies", lambda: self.depth("invoices") == 10)

    def test_a_stale_preview_is_shown_again_instead_of_applied(self):
        path = "/api/policies/%2F/shared"
        self.preview(policies=[policy("shared", max_length=10)])
        for status, length in ((201, 500), (204, 700)):
            self.browser.click("Import", ".notice button")
            self.expect(status, self.http.put(path, policy("shared", max_length=length)))
            self.browser.submit()
            self.browser.see("[role=alert]", "has changed since the preview")
            self.assertEqual(self.expect(200, self.http.get(path))["definition"], {"max-length": length})
        self.browser.click("Import", ".notice button")
        self.browser.see("dialog .notice", "Overwrites 1 policy")
        self.browser.submit()
        self.assertEqual(self.expect(200, self.http.get(path))["definition"], {"max-length": 10})

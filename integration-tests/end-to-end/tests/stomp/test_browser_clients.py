"""stomp.js and MQTT.js in Chromium, over WebSockets from a page of another origin."""

import os
import re
import tarfile
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from harness import REPOSITORY, eventually
from harness.browser import BrowserTest

BUNDLES = {"stomp-stompjs-*.tgz": "bundles/stomp.umd.js", "mqtt-*.tgz": "dist/mqtt.min.js"}
PAGE = b'<!doctype html><meta charset="utf-8"><link rel="icon" href="data:,"><script src="all.js">'
HELPERS = b"""
const seen = [];
const stomp = (brokerURL, options) => new Promise((resolve, reject) => {
  const client = new StompJs.Client({
    brokerURL,
    connectHeaders: { login: "guest", passcode: "guest" },
    reconnectDelay: 0,
    onConnect: () => resolve(client),
    onStompError: (frame) => reject(new Error(frame.headers.message)),
    ...options,
  });
  client.activate();
});
const subscribe = (client, destination, handle) => new Promise((resolve) => {
  client.watchForReceipt(destination, resolve);
  client.subscribe(destination, handle, { receipt: destination });
});
const device = (url, options) => {
  const login = { username: "guest", password: "guest", reconnectPeriod: 0 };
  const client = mqtt.connect(url, { ...login, ...options });
  client.on("message", (topic, body, { qos, retain }) => seen.push([topic, `${body}`, qos, retain]));
  return new Promise((resolve, reject) => {
    client.once("connect", () => resolve(client)).once("error", reject);
  });
};
"""


def bundle(package, path):
    """Reads a library from the npm package that run.sh has downloaded."""
    with tarfile.open(next(Path(os.environ["BROWSER_PACKAGES"]).glob(package))) as archive:
        return archive.extractfile(f"package/{path}").read()


class Application(BaseHTTPRequestHandler):
    def do_GET(self):
        is_page = self.path == "/"
        self.send_response(200)
        self.send_header("Content-Type", "text/html" if is_page else "text/javascript")
        self.end_headers()
        self.wfile.write(PAGE + b"</script>" if is_page else self.server.script)

    def log_message(self, *_):
        pass


class BrowserClients(BrowserTest):
    brokers = 3

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.server = cls.enterClassContext(ThreadingHTTPServer(("127.0.0.1", 0), Application))
        cls.server.script = b"\n;".join([*(bundle(*one) for one in BUNDLES.items()), HELPERS])
        threading.Thread(target=cls.server.serve_forever, args=(0.05,), daemon=True).start()
        cls.addClassCleanup(cls.server.shutdown)
        cls.urls = [broker.websocket_url for broker in cls.cluster.brokers]

    def play(self, script, expected, value=None):
        """Runs a script in a new page, and compares what it adds to `seen`."""
        self.browser.open(f"http://127.0.0.1:{self.server.server_port}/")
        wrapped = f"return (async (urls, value) => {{ {script} }})(...arguments)"
        self.browser.run(wrapped, self.urls, value)
        arrived = f"return seen.length >= {len(expected)} && seen"
        self.assertEqual(eventually("all arrives", lambda: self.browser.run(arrived)), expected)

    def test_the_example_in_the_manual_works(self):
        manual = (REPOSITORY / "docs/use/stomp.md").read_text()
        example = re.search(r"```js\n(.*?)```", manual, re.DOTALL)[1]
        example = re.sub(r'"ws://[^"]+"', "urls[0]", example)
        self.play("console.log = (line) => seen.push(line);" + example, ["resize 17"])

    def test_stomp_js_exchanges_text_and_bytes_in_every_version(self):
        script = """
        const options = { stompVersions: new StompJs.Versions([value]), splitLargeFrames: true };
        const [reader, writer] = [await stomp(urls[0], options), await stomp(urls[1], options)];
        const destination = `/topic/room/${value}`;
        // Version 1.1 escapes colons, but stomp.js unescapes them only in 1.2.
        const kind = value === "1.1" ? "text" : "a:b";
        seen.push(reader.connectedVersion);
        await subscribe(reader, destination, ({ headers, body, binaryBody }) =>
          seen.push(headers.kind === kind ? body : [...binaryBody]));
        writer.publish({ destination, body: "é".repeat(40000), headers: { kind } });
        writer.publish({ destination, binaryBody: new Uint8Array([0, 255, 10]) });
        await writer.deactivate();
        """
        for version in ("1.0", "1.1", "1.2"):
            with self.subTest(version):
                self.play(script, [version, "é" * 40000, [0, 255, 10]], version)

    def test_mqtt_js_resumes_its_session_on_another_broker(self):
        script = """
        const properties = { sessionExpiryInterval: 600 };
        const options = { protocolVersion: value, clientId: `v${value}`, clean: false, properties };
        const first = await device(urls[0], options);
        await first.subscribeAsync(`away/${value}`, { qos: 2 });
        await first.endAsync();
        const writer = await device(urls[1], { protocolVersion: value });
        for (const qos of [1, 2]) await writer.publishAsync(`away/${value}`, "missed", { qos });
        await device(urls[2], options);
        """
        for version in (4, 5):
            with self.subTest(version):
                missed = [[f"away/{version}", "missed", qos, False] for qos in (1, 2)]
                self.play(script, missed, version)

    def test_mqtt_js_gets_a_retained_message_and_a_will(self):
        script = """
        const lamp = await device(urls[0], { will: { topic: "lamp/1", payload: "gone", qos: 1 } });
        await lamp.publishAsync("lamp/1", "on", { qos: 1, retain: true });
        await (await device(urls[1])).subscribeAsync("lamp/+", { qos: 1 });
        lamp.end(true);
        """
        self.play(script, [["lamp/1", "on", 1, True], ["lamp/1", "gone", 1, False]])

    def test_the_two_libraries_reach_each_other(self):
        script = """
        const [page, sensor] = [await stomp(urls[0]), await device(urls[1])];
        await subscribe(page, "/topic/ask.*", ({ headers, body }) =>
          page.publish({ destination: "/topic/answer.1", body: `${headers.destination} ${body}` }));
        await sensor.subscribeAsync("answer/#");
        await sensor.publishAsync("ask/1", "hello");
        """
        self.play(script, [["answer/1", "/topic/ask.1 hello", 0, False]])

    def test_both_libraries_report_a_wrong_password(self):
        script = """
        await stomp(urls[2], { connectHeaders: { login: "nobody", passcode: "wrong" } })
          .catch((error) => seen.push(error.message.split(" ")[0]));
        await device(urls[2], { username: "nobody" }).catch((error) => seen.push(error.code));
        """
        self.play(script, ["ACCESS_REFUSED", 4])

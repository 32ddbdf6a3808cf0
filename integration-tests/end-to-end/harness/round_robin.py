"""An HTTP proxy that sends each request to the next broker, as an Ingress does."""

import contextlib
import itertools
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from harness import Http


@contextlib.contextmanager
def round_robin(urls: list[str]) -> Iterator[str]:
    """Yields the proxy's URL."""
    turns = itertools.cycle(urls)

    class Handler(BaseHTTPRequestHandler):
        def forward(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            headers = {name.title(): value for name, value in self.headers.items()}
            response = Http(next(turns), None, headers).request(self.command, self.path, body)
            # A browser abandons its requests when it leaves a page.
            with contextlib.suppress(ConnectionError):
                self.send_response_only(response.status)
                for name, value in response.headers.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(response.body)

        do_GET = do_POST = do_PUT = do_DELETE = forward

    class Server(ThreadingHTTPServer):
        request_queue_size = 64

    with Server(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()

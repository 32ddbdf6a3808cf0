"""A blocking AMQP 1.0 client: Qpid Proton's engine on a plain socket, with one session."""

import select
import socket
import time
from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import urlsplit

import proton  # type: ignore[import-not-found, unused-ignore]

from harness import TIMEOUT_SECONDS

SASL_TEMPORARY_FAILURE = 4


class Amqp10Error(Exception):
    """The broker has ended a link, the session or the connection with an error."""


class Amqp10Client:
    """A broker that is starting, stopping or dead raises `ConnectionError`."""

    def __init__(
        self, url: str, vhost: str = "/", login: tuple[str, str] = ("guest", "guest")
    ) -> None:
        address = urlsplit(url)
        self._socket = socket.create_connection((address.hostname, address.port or 0))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._connection = proton.Connection()
        self._connection.user, self._connection.password = login
        self._connection.container = "tests"
        self._connection.hostname = f"vhost:{vhost}"
        self._transport = proton.Transport()
        self._transport.sasl().allow_insecure_mechs = True
        self._transport.sasl().allowed_mechs("PLAIN")
        self._transport.bind(self._connection)
        self._connection.open()
        self._session = self._connection.session()
        self._session.open()
        self.last_error: Any = None
        self._links = [self._session.sender("anonymous")]
        self._links[0].open()

    def wait_for_credit(self) -> None:
        self._wait(lambda: self._links[0].credit)

    def send(self, message: Any) -> Any:
        """Sends a message to its own address, and returns the outcome."""
        self.wait_for_credit()
        delivery = self._links[0].send(message)
        self._wait(lambda: delivery.settled)
        outcome = delivery.remote_state
        self.last_error = delivery.remote.condition
        delivery.settle()
        return outcome

    def sender(self, address: str) -> Any:
        link = self._session.sender(f"sender-{len(self._links)}")
        link.target.address = address
        link.open()
        self._links.append(link)
        self._wait(lambda: link.credit)
        return link

    def manage(self, method: str, path: str, body: Any = None) -> Any:
        """Makes one management request, and returns the response."""
        name = f"management-{len(self._links)}"
        requests = self._session.sender(name)
        responses = self._session.receiver(name)
        for link in (requests, responses):
            link.source.address = link.target.address = "/management"
            link.snd_settle_mode = proton.Link.SND_SETTLED
            link.properties = {proton.symbol("paired"): True}
            link.open()
            self._links.append(link)
        responses.flow(1)
        self._wait(lambda: requests.credit)
        requests.send(proton.Message(body, id=name, subject=method, address=path, reply_to="$me"))
        return self.receive(responses)[0]

    def receiver(self, address: str, credit: int, filters: Mapping[str, str] | None = None) -> Any:
        link = self._session.receiver(f"receiver-{len(self._links)}")
        link.source.address = address
        if filters:
            names = map(proton.symbol, filters)
            link.source.filter.put_dict({it: proton.Described(it, filters[it]) for it in names})
        link.open()
        link.flow(credit)
        self._links.append(link)
        self._wait(lambda: link.remote_source.address)
        return link

    def receive(self, link: Any, seconds: float = TIMEOUT_SECONDS) -> tuple[Any, Any]:
        """Returns the next message and its delivery, and renews the credit that it used."""
        self._wait(lambda: link.current and not link.current.partial, seconds)
        message = proton.Message()
        delivery = message.recv(link)
        link.flow(1)
        return message, delivery

    def settle(self, delivery: Any, outcome: Any) -> None:
        delivery.update(outcome)
        delivery.settle()
        self._flush()

    def disconnect(self) -> None:
        self._connection.close()
        self._wait(lambda: self._connection.state & proton.Endpoint.REMOTE_CLOSED)

    def close(self) -> None:
        self._socket.close()

    def _wait(self, is_done: Callable[[], object], seconds: float = TIMEOUT_SECONDS) -> None:
        deadline = time.monotonic() + seconds
        while not is_done():
            self._check()
            self._flush()
            left = deadline - time.monotonic()
            if left <= 0:
                raise TimeoutError
            if select.select([self._socket], [], [], min(left, 1))[0]:
                data = self._socket.recv(self._transport.capacity())
                if not data:
                    raise ConnectionError("the broker closed the socket")
                self._transport.push(data)

    def _flush(self) -> None:
        self._transport.tick(time.monotonic())
        while (count := self._transport.pending()) > 0:
            self._socket.sendall(self._transport.peek(count))
            self._transport.pop(count)

    def _check(self) -> None:
        if self._transport.sasl().outcome == SASL_TEMPORARY_FAILURE:
            raise ConnectionError("the broker cannot check logins yet")
        errors = [it.remote_condition for it in (self._connection, self._session, *self._links)]
        for error in filter(None, [*errors, self._transport.condition]):
            if error.name == "amqp:connection:forced":
                raise ConnectionError(error)
            raise Amqp10Error(error)

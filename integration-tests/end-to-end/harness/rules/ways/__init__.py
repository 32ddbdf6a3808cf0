"""The columns of the table. A new protocol adds its adapter here."""

from harness.rules.ways.amqp091 import Amqp091
from harness.rules.ways.amqp10 import Amqp10
from harness.rules.ways.http_api import HttpApi
from harness.rules.ways.link import Link
from harness.rules.ways.mqtt import Mqtt
from harness.rules.ways.native import Native
from harness.rules.ways.stomp import Stomp
from harness.rules.ways.stream import Stream

WAYS = (Native, Amqp091, Amqp10, Mqtt, Stomp, Stream, HttpApi, Link)

"""The columns of the table. A new protocol adds its adapter here."""

from rules.ways.amqp091 import Amqp091
from rules.ways.amqp10 import Amqp10
from rules.ways.http_api import HttpApi
from rules.ways.link import Link
from rules.ways.mqtt import Mqtt
from rules.ways.native import Native
from rules.ways.stomp import Stomp
from rules.ways.stream import Stream

WAYS = (Native, Amqp091, Amqp10, Mqtt, Stomp, Stream, HttpApi, Link)

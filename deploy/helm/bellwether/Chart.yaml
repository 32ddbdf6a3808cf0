apiVersion: v2
name: bellwether
description: A replicated message broker for AMQP, MQTT and STOMP clients, with its ZooKeeper
version: 0.1.10
appVersion: 0.1.10

"""Streams, partitions and RabbitMQ's stream protocol."""

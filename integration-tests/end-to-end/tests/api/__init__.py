"""The HTTP API, and the tools that were written for RabbitMQ's."""

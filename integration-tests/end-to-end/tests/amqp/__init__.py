"""AMQP 0-9-1 and AMQP 1.0 clients, and the frameworks built on them."""

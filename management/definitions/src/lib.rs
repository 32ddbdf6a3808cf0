//! Import and export of RabbitMQ's definitions format.

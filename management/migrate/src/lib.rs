//! Moves messages from an AMQP 0-9-1 broker to Bellwether.

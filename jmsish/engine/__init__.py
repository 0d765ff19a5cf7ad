"""AMQP 1.0 protocol engines. They turn bytes into events and method calls into bytes, without any I/O."""

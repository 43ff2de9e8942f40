"""Measures Flowstone beside Iggy, NATS JetStream and Apache Kafka."""

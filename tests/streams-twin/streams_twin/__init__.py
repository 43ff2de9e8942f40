"""The twin test of `flowstone-streams` and Kafka Streams."""

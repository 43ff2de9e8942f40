"""The twin of Debezium."""

"""Long checks of `flowstone-streams`: its examples run against real brokers and databases, and are killed."""

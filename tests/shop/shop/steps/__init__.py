"""The mishaps and chores that a seed draws. Each leaves a primary, a standby, a running copier and a true ledger."""

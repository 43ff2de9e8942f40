"""Compares Flowstone's SQL with other engines: its results, and its speed."""

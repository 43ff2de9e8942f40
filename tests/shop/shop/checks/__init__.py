"""Comparisons of one cluster with the ledger. Each comes with a sabotage that it must notice."""

"""The shop's programs. Each does a little work in every round, and books what the cluster has acknowledged."""

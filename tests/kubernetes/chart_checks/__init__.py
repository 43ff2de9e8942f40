"""Checks of the Helm chart, and the parts of Kubernetes that they run on."""

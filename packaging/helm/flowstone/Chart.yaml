apiVersion: v2
name: flowstone
description: A cluster of Flowstone, a distributed commit log that also serves Kafka's clients
type: application
version: 0.6.0
# A broker's id is the label apps.kubernetes.io/pod-index, which older releases do not set.
kubeVersion: ">=1.28.0-0"

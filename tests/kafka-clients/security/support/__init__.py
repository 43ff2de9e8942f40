"""What the checks of security share: secured clusters, hosts with a network of their own, an identity provider."""

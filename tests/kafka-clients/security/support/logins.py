"""The settings with which Kafka clients log in, for each method."""

PASSWORD_MECHANISMS = ("SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN")


class Librdkafka:
    """Settings of kcat and confluent-kafka."""

    def __init__(self, cluster):
        self._cluster = cluster

    def anonymous(self):
        return {"security.protocol": "SSL", "ssl.ca.location": str(self._cluster.ca)}

    def password(self, user, password=None, mechanism="SCRAM-SHA-512"):
        password = password or self._cluster.password(user)
        return self._sasl(mechanism) | {"sasl.username": user, "sasl.password": password}

    def certificate(self, certificate, key):
        return self.anonymous() | {"ssl.certificate.location": str(certificate), "ssl.key.location": str(key)}

    def oidc(self, provider, user):
        return self._sasl("OAUTHBEARER") | {
            "sasl.oauthbearer.method": "oidc",
            "sasl.oauthbearer.token.endpoint.url": provider.token_url,
            "sasl.oauthbearer.client.id": user,
            "sasl.oauthbearer.client.secret": provider.secret,
            "https.ca.location": str(self._cluster.ca),
        }

    def _sasl(self, mechanism):
        return self.anonymous() | {"security.protocol": "SASL_SSL", "sasl.mechanism": mechanism}


class Java:
    """Settings of Kafka's Java client and tools."""

    def __init__(self, context, cluster):
        self._context, self._cluster = context, cluster

    def anonymous(self):
        return {"security.protocol": "SSL", "ssl.truststore.type": "PEM", "ssl.truststore.location": self._cluster.ca}

    def password(self, user, password=None, mechanism="SCRAM-SHA-512"):
        module = "plain.PlainLoginModule" if mechanism == "PLAIN" else "scram.ScramLoginModule"
        password = password or self._cluster.password(user)
        return self._sasl(mechanism, f'{module} required username="{user}" password="{password}";')

    def certificate(self, certificate, key):
        store = self._context.path("keystore.pem")
        store.write_text(key.read_text() + certificate.read_text())
        return self.anonymous() | {"ssl.keystore.type": "PEM", "ssl.keystore.location": store}

    def oidc(self, provider, user):
        # The login module has TLS settings of its own, for the token endpoint.
        trust = f'ssl.truststore.type="PEM" ssl.truststore.location="{self._cluster.ca}"'
        handler = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler"
        return self._sasl("OAUTHBEARER", f"oauthbearer.OAuthBearerLoginModule required {trust};") | {
            "sasl.login.callback.handler.class": handler,
            "sasl.oauthbearer.token.endpoint.url": provider.token_url,
            "sasl.oauthbearer.client.credentials.client.id": user,
            "sasl.oauthbearer.client.credentials.client.secret": provider.secret,
        }

    def _sasl(self, mechanism, module):
        return self.anonymous() | {
            "security.protocol": "SASL_SSL",
            "sasl.mechanism": mechanism,
            "sasl.jaas.config": f"org.apache.kafka.common.security.{module}",
        }

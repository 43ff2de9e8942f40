# Flowstone in a small image: the program, its configuration, a user of its own.
#
#   docker build -t flowstone .
#   docker run -p 127.0.0.1:7070:7070 -p 127.0.0.1:7073:7073 -p 127.0.0.1:9092:9092 flowstone dev    # without a login
#
# docs/start/install.md shows a broker that keeps its data, with TLS and logins. docker-compose.yml runs three as a cluster.

FROM rust:1.100-slim-trixie AS build
# For the training of the profile-guided optimization.
COPY --from=golang:1.27-trixie /usr/local/go /usr/local/go
RUN rustup component add llvm-tools
WORKDIR /src
COPY . .
RUN PATH=$PATH:/usr/local/go/bin packaging/build-optimized

# The Helm chart's scripts need sh, coreutils, grep, sed, getent and openssl of this image.
FROM debian:trixie-slim
# The system's CAs verify the identity provider in `oidc.jwks`, and brokers for `flowstone --tls`.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/*
RUN useradd --system --uid 10001 --user-group --home-dir /var/lib/flowstone --shell /usr/sbin/nologin flowstone \
    && install -d -o flowstone -g flowstone -m 0700 /var/lib/flowstone
COPY --from=build /src/target/dist/flowstone /usr/local/bin/flowstone
COPY packaging/broker.toml /etc/flowstone/broker.toml
# A number, because Kubernetes cannot check `runAsNonRoot` for a name.
USER 10001
VOLUME /var/lib/flowstone
# `dev` listens on every interface of the container, and tells clients to connect to localhost.
ENV FLOWSTONE_DEV_LISTEN=0.0.0.0
# `dev` writes the address of its admin port here, for the health check. /dev/shm is writable under a read-only root too,
# and empty at each start.
ENV FLOWSTONE_DEV_HEALTH_FILE=/dev/shm/flowstone-dev
# Clients, peers, admin HTTP, the console and the HTTP API, Kafka clients.
EXPOSE 7070 7071 7072 7073 9092
STOPSIGNAL SIGTERM
# The broker's own program asks it whether it is ready.
HEALTHCHECK --interval=5s --timeout=6s --start-period=30s --retries=3 \
    CMD ["flowstone", "broker", "--config", "/etc/flowstone/broker.toml", "--check-health"]
ENTRYPOINT ["flowstone"]
CMD ["broker", "--config", "/etc/flowstone/broker.toml"]

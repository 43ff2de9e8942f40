# Flowstone in a small image: the program, its configuration, a user of its own.
#
#   docker build -t flowstone .
#   docker run -p 7070:7070 -p 9092:9092 flowstone dev    # for trying out: clients on this machine reach localhost
#
# A broker that keeps its data:
#
#   docker run -p 7070:7070 -e FLOWSTONE_LISTEN__CLIENT=0.0.0.0:7070 -e FLOWSTONE_ADVERTISE__CLIENT=localhost:7070 \
#     -e FLOWSTONE_SECURITY__INSECURE=true -v flowstone:/var/lib/flowstone flowstone
#
# docker-compose.yml runs three of them as a cluster.

FROM rust:1.95-slim-trixie AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked

FROM debian:trixie-slim
RUN useradd --system --uid 10001 --user-group --home-dir /var/lib/flowstone --shell /usr/sbin/nologin flowstone \
    && install -d -o flowstone -g flowstone -m 0700 /var/lib/flowstone
COPY --from=build /src/target/release/flowstone /usr/local/bin/flowstone
COPY packaging/broker.toml /etc/flowstone/broker.toml
USER flowstone
VOLUME /var/lib/flowstone
# `dev` listens on every interface of the container, and tells clients to connect to localhost.
ENV FLOWSTONE_DEV_LISTEN=0.0.0.0
# Clients, peers, admin HTTP, Kafka clients.
EXPOSE 7070 7071 7072 9092
STOPSIGNAL SIGTERM
# The broker's own program asks it whether it is ready.
HEALTHCHECK --interval=5s --timeout=6s --start-period=30s --retries=3 \
    CMD ["flowstone", "broker", "--config", "/etc/flowstone/broker.toml", "--check-health"]
ENTRYPOINT ["flowstone"]
CMD ["broker", "--config", "/etc/flowstone/broker.toml"]

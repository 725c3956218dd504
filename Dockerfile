# Builds `dispatcher` and `worker` from source. See docs/deployment.md.
FROM rust:1.95-trixie AS build
# Cargo features, such as "kafka".
ARG FEATURES=""
WORKDIR /src
COPY . .
RUN cargo build --release --locked --package dispatcher --package worker --features "$FEATURES"

FROM debian:trixie-slim
# ca-certificates depends on OpenSSL, which the Kafka client links.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --system --uid 10001 dispatcher \
    && install -d -o dispatcher -m 0700 /var/lib/dispatcher
COPY --from=build /src/target/release/dispatcher /src/target/release/worker /usr/local/bin/
USER 10001
WORKDIR /var/lib/dispatcher
VOLUME /var/lib/dispatcher
EXPOSE 4000
ENTRYPOINT ["dispatcher"]
CMD ["serve", "--config", "/etc/dispatcher.toml"]

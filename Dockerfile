# Builds `dispatcher` and `worker` from source. See docs/deployment.md.
FROM rust:1.95-trixie AS build
# Cargo features, such as "kafka".
ARG FEATURES=""
# The commit that `--version` prints. The build context has no .git.
ARG DISPATCHER_COMMIT=""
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
# Without admin.auth, `serve` also stores its admin token here, where `docker exec` commands find it.
WORKDIR /var/lib/dispatcher
VOLUME /var/lib/dispatcher
EXPOSE 4000
# Set HEALTH_PORT if http.port differs. The image has bash, but no HTTP client.
ENV HEALTH_PORT=4000
HEALTHCHECK --interval=10s --timeout=5s --start-period=70s \
    CMD ["bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/$HEALTH_PORT && printf 'GET /ready HTTP/1.0\\r\\n\\r\\n' >&3 && read -r _ status _ <&3 && [ \"$status\" = 200 ]"]
# Otherwise Docker no longer restarts a container to which it has sent any signal, even SIGHUP.
STOPSIGNAL SIGTERM
ENTRYPOINT ["dispatcher"]
CMD ["serve", "--config", "/etc/dispatcher.toml"]

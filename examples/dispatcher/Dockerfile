# Holds a binary that was built outside, for a C library that is no newer than the image's:
#   cargo build --release -p dispatcher
#   docker build -t dispatcher -f examples/dispatcher/Dockerfile target/release
#   docker run -p 4000:4000 -v hooks:/var/lib/dispatcher -v ./dispatcher.toml:/etc/dispatcher.toml:ro \
#       -e GITHUB_SECRET --stop-timeout 40 dispatcher
# Without admin.auth, the admin token is in the volume: docker exec CONTAINER dispatcher status
# Load balancers ask port 4000 for /ready.
FROM debian:trixie-slim
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --system --uid 10001 dispatcher \
    && install -d -o dispatcher -m 0700 /var/lib/dispatcher
COPY dispatcher /usr/local/bin/dispatcher
USER 10001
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

# The dispatcher with PostgreSQL, behind nginx with TLS. See docs/deployment.md.
#
# A node does not start with an invalid configuration, so check each edit before you apply it:
#   docker compose run --rm --no-deps dispatcher check --config=/etc/dispatcher.toml
#
# To apply a change to     Run
#   reloadable settings    docker compose exec dispatcher bash -c 'kill -HUP 1'
#   other settings         docker compose restart dispatcher
#   .env or this file      docker compose up --detach
#   the certificate        docker compose exec proxy nginx -s reload
#
# A restart briefly interrupts the service. If your editor saves dispatcher.toml by replacing it,
# the container sees the old content until you restart it. PostgreSQL takes its passwords from .env
# only at its first start.
name: dispatcher

services:
  postgres:
    image: postgres:18
    restart: unless-stopped
    environment:
      POSTGRES_PASSWORD: ${OWNER_PASSWORD:?}
      NODE_PASSWORD: ${NODE_PASSWORD:?}
    volumes:
      - postgres:/var/lib/postgresql
      - ./roles.sql:/docker-entrypoint-initdb.d/roles.sql:ro
    healthcheck:
      # Over TCP, because the server that runs roles.sql listens only on a socket.
      test: [CMD, pg_isready, --host=127.0.0.1, --username=postgres]
      interval: 5s
      start_period: 1m

  # Installs or migrates the schema, and exits.
  schema:
    build: ../../..
    command:
      - schema
      - --url=postgres://postgres@postgres:5432/postgres?sslmode=disable
      - --serve=dispatcher
    environment:
      PGPASSWORD: ${OWNER_PASSWORD:?}
    healthcheck:
      disable: true
    depends_on:
      postgres:
        condition: service_healthy

  dispatcher:
    build: ../../..
    command: [serve, --config=/etc/dispatcher.toml]
    # `unless-stopped` would take `docker compose kill --signal HUP` for a stop, and not outlast a reboot.
    restart: always
    # http.drain_delay_ms plus 35 seconds.
    stop_grace_period: 40s
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    environment:
      PGPASSWORD: ${NODE_PASSWORD:?}
      ADMIN_TOKEN: ${ADMIN_TOKEN:?}
      GITHUB_SECRET: ${GITHUB_SECRET:?}
      HOOKS_URL: ${HOOKS_URL:?}
      HOOKS_SECRET: ${HOOKS_SECRET:?}
    volumes:
      - ./dispatcher.toml:/etc/dispatcher.toml:ro
    ports:
      - "127.0.0.1:4002:4002"
    depends_on:
      schema:
        condition: service_completed_successfully

  proxy:
    image: nginx:stable
    restart: unless-stopped
    volumes:
      - ./nginx.conf:/etc/nginx/conf.d/default.conf:ro
      - ./tls:/etc/nginx/tls:ro
    ports:
      - "443:443"
    depends_on:
      dispatcher:
        condition: service_healthy

volumes:
  postgres:

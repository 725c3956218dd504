# Optional local brokers: docker compose -f docker-compose.integration.yml up
# `.ci/run containers` tests against them.
services:
  # Use endpoint = "http://127.0.0.1:4566" with any keys; a twelve-digit access key id selects that
  # account. Unlike SQS, it stops deduplicating a FIFO message once it is consumed, and ignores
  # changes to a redrive policy after the first receive.
  sqs:
    image: floci/floci:1.7.0
    ports:
      - "127.0.0.1:4566:4566"

  # servers = ["127.0.0.1:4222"]; the tests find it by NATS_URL=127.0.0.1:4222. NATS_PORT overrides
  # the port.
  nats:
    image: nats:2.14-alpine
    command: ["--jetstream", "--store_dir", "/data", "--http_port", "8222"]
    ports:
      - "127.0.0.1:${NATS_PORT:-4222}:4222"
    healthcheck:
      test: ["CMD", "wget", "--quiet", "--spider", "http://127.0.0.1:8222/healthz"]
      interval: 1s
      retries: 30
    tmpfs:
      - /data

  # brokers = ["127.0.0.1:9092"]; the tests find it by KAFKA_BROKERS=127.0.0.1:9092. One node
  # in KRaft mode, without automatic topic creation.
  kafka:
    image: apache/kafka:3.9.1
    environment:
      KAFKA_NODE_ID: "1"
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:9093
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_LISTENERS: PLAINTEXT://:9092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://127.0.0.1:9092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: PLAINTEXT
      KAFKA_AUTO_CREATE_TOPICS_ENABLE: "false"
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: "1"
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: "1"
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: "1"
      KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: "0"
    ports:
      - "127.0.0.1:9092:9092"
    healthcheck:
      test: ["CMD", "/opt/kafka/bin/kafka-topics.sh", "--bootstrap-server", "127.0.0.1:9092", "--list"]
      interval: 5s
      timeout: 20s
      retries: 12

  # POSTGRES_URL=postgres://postgres@127.0.0.1:5432/ makes the dispatcher's tests use it.
  postgres:
    image: postgres:15-alpine
    environment:
      POSTGRES_HOST_AUTH_METHOD: trust
    ports:
      - "127.0.0.1:5432:5432"
    healthcheck:
      test: ["CMD", "pg_isready", "--username", "postgres"]
      interval: 1s
      retries: 30
    tmpfs:
      - /var/lib/postgresql/data

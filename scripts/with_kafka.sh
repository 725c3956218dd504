#!/usr/bin/env bash
# Usage: with_kafka.sh COMMAND...
#
# Starts a temporary Apache Kafka node (KRaft) on free loopback ports, runs the command, and stops
# the node. The command receives:
#
#   KAFKA_BROKERS         the plaintext listener
#   KAFKA_SASL_BROKERS    the SASL_SSL listener, which uses SCRAM-SHA-512
#   KAFKA_SASL_USERNAME, KAFKA_SASL_PASSWORD, KAFKA_CERT (the broker's certificate)
#
# The users `reader` and `writer` have the same password, and no permissions until a test grants some.
#
# Automatic topic creation stays on, Kafka's default, so that tests notice a client that triggers it.
set -euo pipefail
# shellcheck source=scripts/lib/jvm.sh
source "$(dirname "$0")/lib/jvm.sh"

resolve_kafka
read -r plain secure controller < <(free_ports 3)
username=dispatcher
password=$(openssl rand -hex 16)

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=127.0.0.1 \
    -addext subjectAltName=IP:127.0.0.1 -keyout "$folder/key" -out "$folder/cert" 2>/dev/null
cat "$folder/key" "$folder/cert" >"$folder/keystore"

cat >"$folder/server.properties" <<PROPERTIES
node.id=1
process.roles=broker,controller
log.dirs=$folder/data
listeners=PLAINTEXT://127.0.0.1:$plain,SASL_SSL://127.0.0.1:$secure,CONTROLLER://127.0.0.1:$controller
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT
controller.listener.names=CONTROLLER
controller.quorum.voters=1@127.0.0.1:$controller
ssl.keystore.type=PEM
ssl.keystore.location=$folder/keystore
sasl.enabled.mechanisms=SCRAM-SHA-512
listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
group.initial.rebalance.delay.ms=0
# A busy machine must not fence the only broker.
broker.session.timeout.ms=120000
log.cleaner.dedupe.buffer.size=2097152
log.cleaner.backoff.ms=500
log.initial.task.delay.ms=0
log.retention.check.interval.ms=1000
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=1
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS;User:$username
PROPERTIES

java "${jvm_options[@]}" --class-path "$classpath" kafka.tools.StorageTool format \
    --config "$folder/server.properties" --cluster-id dispatcher-test-broker \
    --add-scram "SCRAM-SHA-512=[name=reader,password=$password]" \
    --add-scram "SCRAM-SHA-512=[name=writer,password=$password]" \
    --add-scram "SCRAM-SHA-512=[name=$username,password=$password]" >"$folder/log" 2>&1 ||
    { cat "$folder/log" >&2; exit 1; }
start_java_server 'Kafka Server started' -Dorg.slf4j.simpleLogger.defaultLogLevel=warn \
    -Dorg.slf4j.simpleLogger.log.kafka.server.KafkaRaftServer=info kafka.Kafka "$folder/server.properties"

KAFKA_BROKERS=127.0.0.1:$plain KAFKA_SASL_BROKERS=127.0.0.1:$secure KAFKA_CERT=$folder/cert \
    KAFKA_SASL_USERNAME=$username KAFKA_SASL_PASSWORD=$password "$@"

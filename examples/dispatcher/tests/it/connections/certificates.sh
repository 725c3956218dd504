# shellcheck shell=sh
# Writes NAME.crt and NAME.key for each certificate of the tests.

request() { # NAME COMMON_NAME OPTION...
    name=$1 subject=/CN=$2
    shift 2
    openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "$subject" -keyout "$name.key" "$@"
}
sign() { # NAME OPTION...
    name=$1
    shift
    openssl x509 -req -CA ca.crt -CAkey ca.key -out "$name.crt" "$@"
}

request ca ca -x509 -out ca.crt
request self localhost -x509 -out self.crt

# Valid for localhost, but not for its Common Name.
echo subjectAltName=DNS:localhost >names
request server 127.0.0.1 | sign server -extfile names

# Without extensions, OpenSSL before 3.2 writes X.509 v1.
request client app | sign client
request expired localhost | sign expired -days 0

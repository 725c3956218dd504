# This workflow has never run. It is checked only with actionlint, and nothing has been built on macOS.
name: CI

on:
  push:
    branches: [main]
    tags: ["*"]
  pull_request:
  schedule:
    - cron: "17 2 * * *"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  checks:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    container:
      # The prerequisites are Debian packages. The API listing needs this toolchain's rustdoc JSON.
      image: rust:1.95-bookworm
      # The tests kill processes whose children an init process must reap, and one creates namespaces.
      options: --init --shm-size 1g --privileged
    steps:
      - uses: actions/checkout@v4
        with:
          # Earlier releases are built from history.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - run: .ci/run --install
        if: github.event_name != 'schedule' && github.ref_type != 'tag'
      - run: .ci/run --install full
        if: github.event_name == 'schedule' || github.ref_type == 'tag'
      - run: .ci/run --install release
        if: github.ref_type == 'tag'
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs
          path: target/ci

  # On the runner itself, because the container of `checks` has no Docker engine.
  containers:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    defaults:
      run:
        working-directory: examples/deploy/compose
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Start the brokers
        working-directory: .
        run: docker compose --file docker-compose.integration.yml up --wait
      - name: Build the image and start the Compose sample
        run: |
          mkdir -p tls
          openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -addext subjectAltName=DNS:localhost \
            -keyout tls/privkey.pem -out tls/fullchain.pem
          cat > .env <<EOF
          OWNER_PASSWORD=$(openssl rand -hex 32)
          NODE_PASSWORD=$(openssl rand -hex 32)
          ADMIN_TOKEN=$(openssl rand -hex 32)
          GITHUB_SECRET=test
          HOOKS_SECRET=whsec_$(openssl rand -base64 32)
          HOOKS_URL=http://127.0.0.1:9/hooks
          EOF
          docker compose up --build --wait
      - name: Reload, and post a hook through the proxy
        run: |
          docker compose exec -T dispatcher bash -c 'kill -HUP 1'
          signature=$(printf '{}' | openssl dgst -sha256 -hmac test -r | cut -d ' ' -f 1)
          curl --silent --show-error --fail --retry 5 --retry-all-errors --cacert tls/fullchain.pem --data '{}' \
            --header "X-Hub-Signature-256: sha256=$signature" https://localhost/webhooks/github | grep accepted
      - name: Package the built binary
        run: |
          mkdir "$RUNNER_TEMP/binary"
          docker compose cp dispatcher:/usr/local/bin/dispatcher "$RUNNER_TEMP/binary"
          docker build --tag packaged --file ../../dispatcher/Dockerfile "$RUNNER_TEMP/binary"
          docker run --rm packaged --version
      - run: docker compose logs
        if: failure()

  # .ci/run needs Linux, so this job has only the tests that need no server.
  macos:
    runs-on: macos-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup default 1.95
      - run: cargo build --locked --bins
      - run: target/debug/dispatcher demo
      - run: cargo test --locked --no-fail-fast

  archive:
    if: github.ref_type == 'tag'
    needs: [checks, containers]
    strategy:
      fail-fast: false
      matrix:
        include:
          # The programs need a glibc as recent as this image's.
          - { os: ubuntu-latest, container: "rust:1.95-bookworm" }
          - { os: macos-latest, container: "" }
    runs-on: ${{ matrix.os }}
    container: ${{ matrix.container }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Install Rust and the tools of scripts/release.sh
        if: runner.os == 'macOS'
        run: |
          rustup default 1.95
          brew install bash coreutils gnu-tar
          prefix=$(brew --prefix)
          printf '%s\n' "$prefix/bin" "$prefix"/opt/{coreutils,gnu-tar}/libexec/gnubin >>"$GITHUB_PATH"
      - run: scripts/release.sh
      - uses: actions/upload-artifact@v4
        with:
          name: dispatcher-${{ runner.os }}-${{ runner.arch }}
          path: target/dist
          if-no-files-found: error

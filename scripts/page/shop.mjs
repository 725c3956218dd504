// A dispatcher that receives a shop's signed orders, and the HTTP endpoint that it delivers to.

import assert from 'node:assert/strict';
import { createHmac, randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { mkdirSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { serveUnder } from './proxy.mjs';

export const MARKUP = '<img src=x onerror=alert(1)>';
export const SECRET = 'the-secret-of-the-sender';
export const BROKERS = { nats: process.env.NATS_URL, kafka: process.env.KAFKA_BROKERS };
export const TOKENS = { ops: 'token-for-operations', desk: 'token-for-the-desk', tenant: 'token-for-two-tenants' };

const configuration = ({ folder, endpoint, secret }) => `
[http]
ip = "127.0.0.1"
port = 0

[admin]
port = 0
auth.tokens = [
  { token = "${TOKENS.ops}" },
  { token = "${TOKENS.desk}", scopes = ["hooks:read", "tenant:*"] },
  { token = "${TOKENS.tenant}", scopes = ["hooks:read", "metrics:read", "routes:read", "sources:read", "dlq:read", "quarantine:read", "tenant:acme", "tenant:globex"] },
]

[managed_sinks]
allow_endpoints = ["${BROKERS.nats}", "${BROKERS.kafka}", "${endpoint}"]

[store]
url = "sqlite:${folder}/hooks.db"

[sources.shop]
provider = "github"
secret = "${secret}"
on_verify_failure = "quarantine"
event_type = { json = "type" }
sinks = ["orders", { name = "refunds", filter = { event_type = "order.refunded" } }]

[sinks.orders]
kind = "http"
url = "${endpoint}/orders"
allow_private = true
final_statuses = [422]

[sinks.refunds]
kind = "log"
`;

async function startEndpoint() {
  const endpoint = { isDown: false, received: [] };
  const server = createServer(async (request, response) => {
    const body = await text(request);
    if (endpoint.isDown) return response.writeHead(500).end('database is down');
    if (!body.includes('customer')) return response.writeHead(422).end(`customer_id is missing ${MARKUP}\x1b[31m`);
    endpoint.received.push(`${request.url} ${JSON.parse(body).order}`);
    response.end();
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  endpoint.url = `http://127.0.0.1:${server.address().port}`;
  return endpoint;
}

/** Starts with a wrong secret. With `adminPath`, a proxy serves the admin listener under that path. */
export async function startShop(start, folder, adminPath) {
  const endpoint = await startEndpoint();
  const file = join(folder, 'dispatcher.toml');
  const configure = (secret) => writeFileSync(file, configuration({ folder, endpoint: endpoint.url, secret }));
  async function serve() {
    const started = await start('\nstore ', 'serve', '--config', file);
    if (adminPath) started.urls[1] = await serveUnder(adminPath, started.urls[1]);
    return started;
  }
  mkdirSync(folder);
  configure('a-wrong-secret');
  let server = await serve();

  async function post(key, body, path = 'shop?region=eu') {
    const signature = `sha256=${createHmac('sha256', SECRET).update(body).digest('hex')}`;
    const headers = { 'content-type': 'application/json', 'x-github-delivery': key, 'x-hub-signature-256': signature };
    return (await fetch(`${server.urls[0]}/webhooks/${path}`, { method: 'POST', headers, body })).json();
  }

  async function api(method, path, body) {
    const headers = { authorization: `Bearer ${TOKENS.ops}` };
    const response = await fetch(`${server.urls[1]}/v1/${path}`, { method, headers, body: JSON.stringify(body) });
    assert.ok(response.ok, `${method} ${path}: ${response.status}`);
    return response.status === 204 ? null : response.json();
  }

  async function until(path, isReached) {
    for (const deadline = Date.now() + 30_000; ; await sleep(50)) {
      const response = await api('GET', path);
      if (isReached(response)) return;
      assert.ok(Date.now() < deadline, `${path} is still ${JSON.stringify(response)}`);
    }
  }

  /** Posts hooks that the endpoint refuses. `sinks` is the number of the tenant's sinks. */
  async function deadLetters(tenant, count, sinks = 1) {
    const before = (await api('GET', `dlq?tenant=${tenant}`)).total;
    for (let sent = 0; sent < count; sent++) await post(randomUUID(), '{}', `${tenant}/shop`);
    await until(`dlq?tenant=${tenant}`, ({ total }) => total === before + count * sinks);
  }

  return {
    api,
    until,
    deadLetters,
    folder,
    addTenant: (tenant) => api('PUT', `tenants/${tenant}/sinks`, { sinks: ['orders'] }),
    forge: (tenant) => fetch(`${server.urls[0]}/webhooks/${tenant ? `${tenant}/` : ''}shop`, { method: 'POST', body: '{}' }),
    endpoint,
    post,
    order: (order, path) => post(order, JSON.stringify({ type: 'order.paid', order, customer: `buyer-${order}` }), path),
    urls: () => server.urls,
    correctSecret() {
      configure(SECRET);
      server.child.kill('SIGHUP');
      return server.output('configuration reloaded');
    },
    outageRecorded: () => until('outages', ({ entries }) => entries.length),
    stop: () => server.child.kill('SIGKILL'),
    async restart() {
      server.child.kill('SIGTERM');
      await once(server.child, 'exit');
      server = await serve();
    },
  };
}

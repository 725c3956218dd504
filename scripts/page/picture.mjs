// Takes the README's screenshot: an hour of invented counts, and a real outage of a queue that does not exist.

import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { createHmac } from 'node:crypto';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { chromium } from 'playwright-core';

const PICTURE = 'examples/dispatcher/demo/page.png';
const SECRET = 'the-secret-of-the-sender';
const QUEUES = ['acme', 'globex', 'initech', 'main'];
const SINKS = [...QUEUES, 'billing', 'crm'];
const folder = mkdtempSync(join(tmpdir(), 'picture-'));
const started = [];

/** Runs the program until it prints `ready`, and returns it with the URLs that it printed. */
async function start(ready, ...args) {
  const child = spawn('dispatcher', args, { cwd: folder });
  started.push(child);
  let printed = '';
  for (const stream of [child.stdout, child.stderr]) stream.on('data', (text) => (printed += text));
  while (!printed.includes(ready)) {
    assert.equal(child.exitCode, null, printed);
    await sleep(20);
  }
  return { child, urls: printed.match(/(?<=^(?:hooks|page|SQS) .*)http:\/\/[\d.]+:\d+/gm) };
}

function configuration(endpoint) {
  const keys = 'region = "us-east-1", access_key_id = "test", secret_access_key = "test"';
  const sink = (name) =>
    QUEUES.includes(name)
      ? `sinks.${name} = { kind = "sqs", queue_url = "${endpoint}/000000000000/${name}-hooks", ${keys} }`
      : `sinks.${name} = { kind = "http", url = "${endpoint}/${name}", allow_private = true }`;
  // Only acme receives hooks, so nothing is sent to the HTTP sinks.
  return `
http = { ip = "127.0.0.1", port = 0, drain_delay_ms = 0 }
admin = { port = 0, auth.mode = "none" }
sources.github = { provider = "github", secret = "${SECRET}", sinks = ["main", "billing", "crm"] }
tenants = { acme.sinks = ["acme"], globex.sinks = ["globex"], initech.sinks = ["initech"] }
${SINKS.map(sink).join('\n')}
`;
}

/** Writes the counts of the last hour into the stopped store. */
function addHistory() {
  const now = Math.floor(Date.now() / 60_000);
  const statements = [];
  for (let age = 0; age < 60; age++) {
    const load = (index) => 1 + 0.35 * Math.sin(age / 7 + 1) + 0.25 * Math.sin(age * age + index);
    const counts = SINKS.map((_, index) => Math.round((6 + 3 * index) * load(index)));
    const total = counts.reduce((sum, count) => sum + count);
    statements.push(`INSERT INTO activity VALUES (0, ${now - age}, '', ${total}, 0, ${total}, 0, 0)`);
    SINKS.forEach((name, index) => {
      statements.push(`INSERT INTO activity VALUES (1, ${now - age}, '${name}', 0, 0, ${counts[index]}, 0, 0)`);
    });
  }
  const run = 'import sqlite3, sys; sqlite3.connect("dispatcher.db").executescript(sys.stdin.read())';
  execFileSync('python3', ['-c', run], { cwd: folder, input: statements.join(';') });
}

async function post(listener, number, secret) {
  const body = JSON.stringify({ number });
  const signature = `sha256=${createHmac('sha256', secret).update(body).digest('hex')}`;
  const headers = { 'x-github-delivery': `delivery-${number}`, 'x-hub-signature-256': signature };
  await fetch(`${listener}/webhooks/acme/github`, { method: 'POST', headers, body });
}

// Chromium has no sandbox for root.
const browser = await chromium.launch({ executablePath: '/usr/bin/chromium', args: ['--no-sandbox'] });
try {
  const sqs = await start('SQS at', 'sqs', '--addr', '127.0.0.1:0');
  writeFileSync(join(folder, 'dispatcher.toml'), configuration(sqs.urls[0]));
  const { child } = await start('\nstore ', 'serve');
  child.kill();
  await once(child, 'exit');
  addHistory();
  const { urls: [listener, admin] } = await start('\nstore ', 'serve');

  const page = await browser.newPage({ viewport: { width: 1280, height: 540 }, timezoneId: 'UTC' });
  await page.goto(admin);
  // Four hooks become dead letters. The fifth opens the circuit breaker, so the others stay pending.
  for (let number = 1; number <= 7; number++) {
    await post(listener, number, SECRET);
    if (number <= 4) await page.locator('nav b', { hasText: String(number) }).waitFor();
    if (number === 5) await page.locator('.say', { hasText: 'is down' }).waitFor();
  }
  for (let number = 8; number <= 10; number++) await post(listener, number, 'a-wrong-secret');
  await page.locator('#first').getByText('rejected 3 requests').waitFor({ state: 'attached' });
  await page.locator('.outage').waitFor({ state: 'attached' });
  await page.locator('figcaption', { hasText: '3 rejected' }).waitFor();
  await page.screenshot({ path: PICTURE });
} finally {
  started.forEach((child) => child.kill('SIGKILL'));
  await browser.close();
  rmSync(folder, { recursive: true, force: true });
}

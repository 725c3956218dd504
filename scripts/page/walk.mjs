// What a person on call does at the page, with the real service, an SQS server and a browser.

import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import { chromium } from 'playwright-core';
import { ACTIONS } from './actions.mjs';
import { DIAGNOSIS } from './diagnosis.mjs';
import { showLongNames } from './layout.mjs';
import { EDGE_CASES, QUESTIONS, session, useScopedTokens } from './questions.mjs';
import { REPAIRS } from './repairs.mjs';
import { SELECTIONS } from './selections.mjs';
import { TOKENS, startShop } from './shop.mjs';
import { walkTenants } from './tenants.mjs';
import { keyboard, mouse } from './user.mjs';

const TEXT = { type: 'string' };
const { values: options } = parseArgs({ options: { screenshots: TEXT, assets: TEXT, only: TEXT } });
const folder = resolve('target/page');
const pictures = resolve(options.screenshots ?? folder);
const program = 'dispatcher';
const started = [];

/** Starts the program and waits until it prints `ready`. Returns it with the URLs that it printed. */
async function start(ready, ...args) {
  const env = { ...process.env, XDG_STATE_HOME: folder };
  const child = spawn(program, args, { env, stdio: ['ignore', 'pipe', 'pipe'] });
  started.push(child);
  let printed = '';
  for (const stream of [child.stdout, child.stderr]) stream.on('data', (text) => (printed += text));
  async function output(text) {
    while (!printed.includes(text)) {
      assert.equal(child.exitCode, null, `dispatcher ${args[0]} ended: ${printed}`);
      await sleep(20);
    }
  }
  await output(ready);
  return { child, output, urls: printed.match(/(?<=^(?:hooks|page|SQS) .*)http:\/\/[\d.]+:\d+/gm) };
}

/** A call of the SQS server, signed by curl. */
function sqs(endpoint, action, input) {
  const headers = ['content-type: application/x-amz-json-1.0', `x-amz-target: AmazonSQS.${action}`];
  const signed = ['--aws-sigv4', 'aws:amz:us-east-1:sqs', '--user', 'test:test'];
  const sent = [...headers.flatMap((header) => ['-H', header]), '-d', JSON.stringify(input)];
  return JSON.parse(execFileSync('curl', ['-sS', '--fail-with-body', ...signed, ...sent, endpoint]));
}

/** The ids of all hooks in the queue. */
function received(endpoint, queue) {
  const ids = [];
  for (;;) {
    const { Messages: messages } = sqs(endpoint, 'ReceiveMessage', {
      QueueUrl: queue,
      MaxNumberOfMessages: 10,
    });
    if (!messages) return ids;
    ids.push(...messages.map(({ Body: body }) => JSON.parse(body).id));
  }
}

async function walk({ page, picture }) {
  const { urls: [endpoint] } = await start('SQS at', 'sqs', '--addr', '127.0.0.1:0');
  const queue = `${endpoint}/000000000000/hooks`;
  writeFileSync(
    join(folder, 'dispatcher.toml'),
    `
[http]
ip = "127.0.0.1"
port = 0

[admin]
port = 0

[store]
url = "sqlite:${folder}/hooks.db"

[sources.github]
verify.type = "none"
sinks = ["main"]

[sinks.main]
kind = "sqs"
queue_url = "${queue}"
region = "us-east-1"
access_key_id = "test"
secret_access_key = "test"
`,
  );
  const { urls: [hooks, admin] } = await start('store ', 'serve', '--config', join(folder, 'dispatcher.toml'));

  const sent = [];
  const send = async () => {
    const answer = await fetch(`${hooks}/webhooks/github`, {
      method: 'POST',
      body: `{"number":${sent.length}}`,
    });
    sent.push((await answer.json()).id);
  };
  const firstLine = (text) => page.locator('.say', { hasText: text }).waitFor();
  const confirm = () => page.locator('dialog .primary').click();

  // A link signs in, both in a tab that is asking for a token and in a new one.
  const token = readFileSync(join(folder, 'dispatcher/admin-token'), 'utf8').trim();
  await page.goto(admin);
  await page.getByRole('dialog').getByText('dispatcher dashboard').waitFor();
  await page.goto(`${admin}/#token=${token}`);
  await firstLine('Healthy');
  await page.evaluate(() => sessionStorage.clear());
  await page.goto('about:blank');
  await page.goto(`${admin}/#token=${token}`);
  await firstLine('Healthy');
  assert.equal(page.url(), `${admin}/`, 'the token leaves the address bar');

  // The queue does not exist: four hooks are dead letters. At the fifth the sink rests, and hooks wait.
  for (let dead = 1; dead <= 4; dead++) {
    await send();
    await page.locator('nav b', { hasText: dead }).waitFor();
  }
  for (let waiting = 1; waiting <= 4; waiting++) await send();
  await firstLine('1 of 1 sink is down: main. 4 hooks');
  await page.locator('#first > details > summary').click();
  await page.locator('#first').getByText('main: QueueDoesNotExist: create the queue').first().waitFor();
  await page.locator('main .excerpt', { hasText: 'the specified queue does not exist' }).waitFor();
  const colour = (selector) => page.locator(selector).evaluate((node) => getComputedStyle(node).color);
  assert.equal(await colour('.down .state a'), await colour('.down .state'), 'a state has the colour of its level');
  await picture('sinks');

  // One of those that wait is tried: it is delivered, and the others follow.
  await page.locator('#first').getByText('Retry now').click();
  sqs(endpoint, 'CreateQueue', { QueueName: 'hooks' });
  await confirm();
  await firstLine('4 dead letters');
  await page.getByRole('link', { name: 'Hooks', exact: true }).click();
  await page.getByText('main delivered').nth(3).waitFor();
  await picture('hooks');

  await page.locator('#first > details > summary').click();
  await page.getByText('Show the dead letters').click();
  await page.getByText('Replay …').waitFor();
  await picture('dead-letters');
  await page.getByText('Replay …').click();
  await confirm();
  await page.getByRole('cell', { name: 'done' }).waitFor();
  await firstLine('Healthy: 1 sink, no hooks pending.');
  await picture('replays');

  assert.deepEqual(received(endpoint, queue).sort(), sent.sort(), 'the queue holds each hook once');

  await walkTenants({ page, hooks, admin, token, picture, firstLine, confirm });
}

/** Runs a test in its own browser context. A script error or a violation of the CSP fails it. */
async function inBrowser(name, width, test) {
  if (options.only && !name.match(options.only)) return;
  const page = await browser.newPage({ viewport: { width, height: 800 }, timezoneId: 'Europe/Berlin' });
  page.setDefaultTimeout(30_000);
  const errors = [];
  page.on('pageerror', (error) => errors.push(error));
  page.on('console', (message) => message.text().includes('Content Security Policy') && errors.push(message.text()));
  if (options.assets) {
    await page.route(/:\d+(\/gateway)?\/(page\/.*)?$/, async (route) => {
      const file = route.request().url().split('/').at(-1) || 'index.html';
      await route.fulfill({ response: await route.fetch(), status: 200, path: join(options.assets, file) });
    });
  }

  async function picture(view) {
    const overflows = (nodes) => nodes.some((node) => node.scrollWidth > node.clientWidth);
    assert.ok(!(await page.locator('html, dialog').evaluateAll(overflows)), `${view} scrolls sideways`);
    assert.equal(await page.locator('img').count(), 0, `${view} renders markup`);
    for (const colorScheme of options.screenshots ? ['dark', 'light'] : []) {
      await page.emulateMedia({ colorScheme });
      await page.screenshot({ path: join(pictures, `${name}-${view}-${colorScheme}.png`), caret: 'initial' });
    }
  }

  try {
    const timeout = sleep(240_000).then(() => assert.fail('timed out after four minutes'));
    await Promise.race([test({ name, page, picture }), timeout]);
    assert.deepEqual(errors, [], 'the page has errors');
    console.log(`dashboard: ${name} passed`);
  } catch (error) {
    process.exitCode = 1;
    const path = join(folder, `${name}-failed.png`);
    console.error(`dashboard: ${name} failed (${path}): ${error.stack}`, ...errors);
    await page.screenshot({ path });
  }
  await page.close();
}

const answer = (steps, input, adminPath) => async ({ name, page, picture }) => {
  const shop = await startShop(start, join(folder, name), adminPath);
  for (const step of steps) await step(session({ page, user: input(page), shop, picture }));
};

/** The latency of a tunnel, during which a view still shows the previous selection. */
const LATENCY_MS = 150;

const check = (test) => async ({ name, page, picture }) => {
  const shop = await startShop(start, join(folder, name));
  await shop.correctSecret();
  await page.route('**/v1/**', (route) => sleep(LATENCY_MS).then(() => route.fallback()));
  await page.goto(`${shop.urls()[1]}/#token=${TOKENS.ops}`);
  await page.locator('nav a').first().waitFor();
  await test(session({ page, user: mouse(), shop, picture })).finally(shop.stop);
};

const checks = [
  ...[...REPAIRS, ...SELECTIONS, ...ACTIONS].map((test) => [test.name, 1280, check(test)]),
  ['long-desktop', 1280, check(showLongNames)],
  ['long-phone', 375, check(showLongNames)],
];

async function runChecks() {
  while (checks.length) await inBrowser(...checks.shift());
}

rmSync(folder, { recursive: true, force: true });
mkdirSync(folder, { recursive: true });
mkdirSync(pictures, { recursive: true });
// Chromium has no sandbox for root.
const browser = await chromium.launch({ executablePath: '/usr/bin/chromium', args: ['--no-sandbox'] });
try {
  await Promise.all([
    inBrowser('queue', 1440, walk),
    inBrowser('desktop', 1280, answer([...QUESTIONS, ...EDGE_CASES, ...DIAGNOSIS, useScopedTokens], mouse)),
    inBrowser('phone', 375, answer([...QUESTIONS, ...DIAGNOSIS], keyboard, '/gateway')),
  ]);
  await Promise.all([runChecks(), runChecks(), runChecks()]);
} finally {
  started.forEach((child) => child.kill('SIGKILL'));
  await browser.close();
}
process.exit();

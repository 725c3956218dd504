// What a person on call does at the page, with the real service, an SQS server and a browser.

import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import { chromium } from 'playwright-core';
import { walkTenants } from './tenants.mjs';

const { values: options } = parseArgs({ options: { screenshots: { type: 'string' } } });
const folder = resolve('target/page');
const pictures = resolve(options.screenshots ?? folder);
const program = join(process.env.CARGO_TARGET_DIR ?? 'target', 'debug/dispatcher');
const started = [];

/** Starts the program, and returns the addresses that it says once it says `ready`. */
function start(ready, ...args) {
  const child = spawn(program, args, { stdio: ['ignore', 'pipe', 'pipe'] });
  started.push(child);
  return new Promise((done, failed) => {
    let said = '';
    const hear = (text) => {
      said += text;
      if (said.includes(ready)) done(said.match(/http:\/\/[\d.]+:\d+/g));
    };
    child.stdout.on('data', hear);
    child.stderr.on('data', hear);
    child.on('exit', () => failed(new Error(`dispatcher ${args[0]} ended: ${said}`)));
  });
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

async function walk(page) {
  const [endpoint] = await start('SQS at', 'sqs', '--addr', '127.0.0.1:0');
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
sinks = ["main"]

[sinks.main]
kind = "sqs"
queue_url = "${queue}"
region = "us-east-1"
access_key_id = "test"
secret_access_key = "test"
`,
  );
  const [hooks, admin] = await start('store ', 'serve', '--config', join(folder, 'dispatcher.toml'));

  const sent = [];
  const send = async () => {
    const answer = await fetch(`${hooks}/webhooks/github`, {
      method: 'POST',
      body: `{"number":${sent.length}}`,
    });
    sent.push((await answer.json()).id);
  };
  const picture = async (name) => {
    if (!options.screenshots) return;
    for (const [width, colorScheme] of [[1440, 'light'], [1440, 'dark'], [390, 'light'], [390, 'dark']]) {
      await page.emulateMedia({ colorScheme });
      await page.setViewportSize({ width, height: 800 });
      await page.screenshot({ path: join(pictures, `${name}-${width}-${colorScheme}.png`) });
    }
    await page.setViewportSize({ width: 1440, height: 800 });
  };
  const firstLine = (text) => page.locator('.say', { hasText: text }).waitFor();
  const confirm = () => page.locator('dialog .primary').click();

  // The queue does not exist: four hooks are dead letters. At the fifth the sink rests, and hooks wait.
  await page.goto(admin);
  await firstLine('Healthy');
  for (let dead = 1; dead <= 4; dead++) {
    await send();
    await page.locator('nav b', { hasText: dead }).waitFor();
  }
  for (let waiting = 1; waiting <= 4; waiting++) await send();
  await firstLine('1 of 1 sink is down: main. 4 hooks of 1 tenant are pending');
  await page.locator('#first').getByText('Create the queue').waitFor();
  await picture('sinks');

  // One of those that wait is tried: it is delivered, and the others follow.
  sqs(endpoint, 'CreateQueue', { QueueName: 'hooks' });
  await page.locator('#first').getByText('Retry now').click();
  await confirm();
  await firstLine('4 dead letters');
  await page.getByRole('link', { name: 'Hooks' }).click();
  await page.getByText('main delivered').nth(3).waitFor();
  await picture('hooks');

  await page.getByText('replay or discard them').click();
  await page.getByText('Replay …').waitFor();
  await picture('dead-letters');
  await page.getByText('Replay …').click();
  await confirm();
  await page.getByRole('cell', { name: 'done' }).waitFor();
  await firstLine('Healthy: 1 sink, no hooks pending.');
  await picture('replays');

  assert.deepEqual(received(endpoint, queue).sort(), sent.sort(), 'the queue holds each hook once');

  await walkTenants({ page, hooks, admin, picture, firstLine, confirm });
}

rmSync(folder, { recursive: true, force: true });
mkdirSync(folder, { recursive: true });
mkdirSync(pictures, { recursive: true });
// Chromium has no sandbox for root.
const browser = await chromium.launch({ executablePath: '/usr/bin/chromium', args: ['--no-sandbox'] });
const page = await browser.newPage({ viewport: { width: 1440, height: 800 } });
page.setDefaultTimeout(10_000);
const errors = [];
page.on('pageerror', (error) => errors.push(error));
try {
  await Promise.race([walk(page), sleep(120_000).then(() => assert.fail('timed out after two minutes'))]);
  assert.deepEqual(errors, [], 'the page has errors');
  console.log('dashboard: the walk passed');
} catch (error) {
  const picture = join(folder, 'failed.png');
  await page.screenshot({ path: picture });
  console.error(`${error.message}\nScreenshot: ${picture}`);
  process.exitCode = 1;
} finally {
  started.forEach((child) => child.kill('SIGKILL'));
  await browser.close();
}
process.exit();

// What the dashboard creates works, and can be corrected there. Each check has a new shop.

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { BROKERS, SECRET } from './shop.mjs';

export const REPAIRS = [repairSource, keepOtherSettings, addBrokerSinks];

const run = promisify(execFile);
const CREATE_TOPIC = `
import sys
from confluent_kafka.admin import AdminClient, NewTopic
admin = AdminClient({"bootstrap.servers": sys.argv[1]})
admin.create_topics([NewTopic(sys.argv[2], num_partitions=1)])[sys.argv[2]].result(30)
`;

async function repairSource({ page, shop, picture, field, link, see, row, press, confirm, visit, inDialog, received }) {
  await visit('#sources');
  await press('Add a source');
  await field('Source name').fill('store');
  await field('Tenant').fill('umbrella');
  await field('Provider').selectOption('github');
  await field('Signing secret').fill('mistyped');
  await field('If verification fails').selectOption('quarantine');
  await field('url').fill(`${shop.endpoint.url}/mistyped`);
  await page.getByText('More options').click();
  await field('allow_private').selectOption('true');
  await press('Test');
  await press('Add the source');
  await confirm('Close');

  await shop.order(1, 'umbrella/store');
  await visit('#rejected?tenant=umbrella');
  assert.doesNotMatch(await page.locator('main').innerText(), /reload/);
  await link('edit the source').click();
  await press('Edit: umbrella.store');
  await field('Signing secret').fill(SECRET);
  await press('Test');
  await picture('edit-source');
  await confirm('Save the source');
  await shop.order(2, 'umbrella/store');
  await received('/mistyped 2');

  await visit('#tenant?tenant=umbrella');
  await press('Edit or swap umbrella.store.out');
  await field('url').fill(`${shop.endpoint.url}/corrected`);
  await press('Test');
  await confirm('Save the source');
  await shop.order(3, 'umbrella/store');
  await received('/corrected 3');

  await shop.api('POST', 'tenants/umbrella/pause');
  await shop.order(4, 'umbrella/store');
  await press('Delete: umbrella.store');
  await inDialog(/pending hooks become dead letters.* pending hooks? now/);
  await confirm('Delete the source');
  await row(/^umbrella\.store /).waitFor({ state: 'detached' });
  assert.deepEqual((await shop.api('GET', 'tenants/umbrella/sources')).entries, []);

  await shop.forge();
  await visit('#rejected?source_id=shop');
  await see(/configuration file and reload.*environment variable needs a restart/);
}

async function keepOtherSettings({ page, shop, field, press, confirm, visit, inDialog }) {
  const sinks = ['first', 'second'].map((name) => ({ name, kind: 'http', url: shop.endpoint.url, allow_private: true }));
  const verify = { type: 'github', secret: 'mistyped' };
  await shop.api('POST', 'tenants/acme/sources', { name: 'store', verify, event_type: { json: 'type' }, sinks });
  const before = await shop.api('GET', 'tenants/acme/sources/store');

  const scopes = ['sources:read', 'sources:write'];
  await page.route('**/v1/whoami', (route) => route.fulfill({ json: { scopes, tenants: null } }));
  await visit('#sources');
  await press('Edit: acme.store');
  await field('If verification fails').selectOption('quarantine');
  await press('Test');
  await inDialog('Enter this secret again');
  assert.doesNotMatch(await page.locator('dialog').innerText(), /`|keep_unchanged|REDACTED|sinks\[/);
  await field('Signing secret').fill('the-next-secret');
  await field('Second secret').fill(SECRET);
  await press('Test');
  await confirm('Save the source');

  assert.deepEqual(await shop.api('GET', 'tenants/acme/sources/store'), { ...before, on_verify_failure: 'quarantine' });
  assert.ok((await shop.order(1, 'acme/store')).id);
  await shop.until('hooks?state=delivered', ({ entries }) => entries.length === 1);
}

async function addBrokerSinks({ page, shop, picture, field, button, press, confirm, visit, inDialog }) {
  const sinks = {
    nats: { servers: BROKERS.nats, subject: 'hooks.acme' },
    kafka: { brokers: BROKERS.kafka, topic: 'acme-hooks' },
  };
  await run('scripts/python.sh', ['-c', CREATE_TOPIC, BROKERS.kafka, sinks.kafka.topic]);

  await visit('#tenant?tenant=acme');
  for (const [kind, options] of Object.entries(sinks)) {
    await press('Add a sink');
    await page.getByLabel('Plugin').selectOption(kind);
    for (const [name, value] of Object.entries({ name: kind, ...options })) await field(name).fill(value);
    await press('Test');
    await inDialog(`acme:${kind}: the destination is reachable`);
    await picture(kind);
    await confirm('Add the sink');
    await button(`Edit or swap ${kind}`).waitFor();
  }

  await shop.order(4711, 'acme/shop');
  await shop.until('hooks', ({ entries }) => entries[0].deliveries.filter(({ state }) => state === 'delivered').length === 2);
  const handler = (kind) => `handler = { kind = "command", command = ["sh", "-c", "cat >>${kind}.handled"] }`;
  writeFileSync(
    join(shop.folder, 'worker.toml'),
    `
[sources.nats]
kind = "nats"
servers = ["${BROKERS.nats}"]
stream = "HOOKS"
durable = "worker"
${handler('nats')}

[sources.kafka]
kind = "kafka"
brokers = ["${BROKERS.kafka}"]
topic = "acme-hooks"
group = "worker"
retry_without_limit = true
${handler('kafka')}
`,
  );
  await run('worker', ['--until-empty'], { cwd: shop.folder });
  for (const kind of Object.keys(sinks)) {
    assert.equal(JSON.parse(readFileSync(join(shop.folder, `${kind}.handled`), 'utf8')).order, 4711, kind);
  }
}

// The questions of an operator, answered in the dashboard. Each step builds on the previous ones.

import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { ROLLOUT } from './rollout.mjs';
import { MARKUP, TOKENS } from './shop.mjs';
import { hasFocus } from './user.mjs';

export const QUESTIONS = [recoverFromWrongSecret, findOrder, readResponse, reviewLastNight, addDestination];
export const EDGE_CASES = [...ROLLOUT, clickOutage, showNestedBody, deleteForgery];

/** The vocabulary of the steps. */
export function session({ page, user, shop, picture }) {
  const button = (name) => page.getByRole('button', { name, exact: true });
  const field = (label) => page.getByLabel(label, { exact: true }).last();
  const link = (name) => page.getByRole('link', { name });
  const see = (text) => page.locator('main, #first, dialog').getByText(text).first().waitFor();
  const row = (name) => page.getByRole('row', { name });
  const press = (name) => user.press(button(name));
  async function confirm(name) {
    await press(name);
    await page.locator('dialog').waitFor({ state: 'detached' });
  }
  async function enter(label, text) {
    await user.type(field(label), text);
    await page.keyboard.press('Enter');
  }
  async function openView(name) {
    await user.press(page.locator('nav').getByRole('link', { name }));
    await page.locator('nav [aria-current]', { hasText: name }).waitFor();
  }
  async function signIn(token) {
    await enter('Token', token);
    await page.locator('nav a').first().waitFor();
  }
  async function received(expected, times = 1) {
    while (shop.endpoint.received.filter((request) => request === expected).length < times) await sleep(50);
  }
  /** Loads the dashboard anew. */
  async function visit(hash) {
    await page.goto('about:blank');
    await page.goto(`${shop.urls()[1]}/${hash}`);
    await page.locator('main[aria-busy=false]').waitFor();
  }
  const inDialog = (text) => page.locator('dialog', { hasText: text }).waitFor();
  const steps = { press, confirm, enter, openView, signIn, visit };
  return { page, user, shop, picture, button, field, link, see, row, inDialog, received, ...steps };
}

async function recoverFromWrongSecret({ page, user, shop, picture, link, see, row, press, signIn, received }) {
  for (const order of [4710, 4711, 4712]) await shop.order(order);
  await page.goto(shop.urls()[1]);
  await signIn(TOKENS.ops);
  await see('3 requests failed verification');
  await user.press(page.locator('#first > details > summary'));
  await see(/shop quarantined 3 requests.*no_match/);
  await see(/^1 problem$/);
  await page.locator('nav b', { hasText: '3 quarantined' }).waitFor();
  await user.press(link('Show the quarantine'));
  await row(/shop.*no_match.* quarantined/).waitFor();
  await picture('wrong-secret');

  await shop.correctSecret();
  await press('Release all');
  await press('Verify 3 requests');
  await row(/quarantine: all tenants, until .* done/).waitFor();
  await received('/orders 4711');
  await see(/^(Healthy|No action needed).*no hooks pending/);
}

async function findOrder({ page, picture, field, see, row, enter }) {
  await page.keyboard.press('/');
  assert.ok(await hasFocus(field('Search hooks')));
  await enter('Search hooks', '4711');
  await see('Found 1 hook with the id or event id “4711”');
  const id = await row(/order\.paid 4711.*orders delivered/).getByRole('link').textContent();
  await picture('search');

  const searches = [
    [id, `Found 1 hook with the id or event id “${id}”`],
    ['BUYER-4712', /Found 1 hook with “BUYER-4712” in the body\. Examined 3 hooks/],
    ['nobody', /Found no hook with “nobody”.*The search is complete/],
  ];
  for (const [text, result] of searches) {
    await enter('Search hooks', text);
    await see(result);
  }
}

async function readResponse({ page, user, shop, picture, button, see, row, press, confirm, enter, openView }) {
  await shop.post('4713', JSON.stringify({ type: MARKUP, note: '\u202egnp.exe' }));
  await see(/^1 dead letter/);
  await enter('Search hooks', '4713');
  await user.press(row(MARKUP).getByRole('link'));
  await see('Status 422');
  await see('refused by the destination');
  assert.ok(await hasFocus(page.locator('main')), 'opening a hook moves the focus to it');
  await see(`customer_id is missing ${MARKUP}\\u001b[31m`);
  await see('/webhooks/shop?region=eu');
  await row('refunds filtered out').waitFor();
  await press('Show');
  await see(`"type": "${MARKUP}", "note": "\\u202egnp.exe"`);
  await button('Copy as curl').waitFor();
  await picture('history');

  await openView('Sinks');
  await row(/orders.*degraded/).waitFor();
  await openView('Dead letters');
  await press('Discard 1 dead letter to orders');
  assert.ok(await hasFocus(button('Cancel')), 'a second Enter does not discard');
  await confirm('Discard 1 dead letter');
  await see('No dead letters.');
}

async function reviewLastNight({ page, user, shop, picture, link, see, row, press, enter, openView, signIn, received }) {
  shop.endpoint.isDown = true;
  for (let order = 4720; order < 4726; order++) await shop.order(order);
  await see('is down: orders');
  await shop.outageRecorded();
  shop.endpoint.isDown = false;
  await shop.restart();
  await shop.api('POST', 'sinks/orders/resume');
  await page.goto(shop.urls()[1]);
  await signIn(TOKENS.ops);
  await see('no hooks pending');

  await openView('Activity');
  await user.press(link('3 days'));
  await page.locator('main [aria-current]', { hasText: '3 days' }).waitFor();
  await see(/^3 rejected/);
  await see(/^1 dead-lettered/);
  await see('Unavailable (HTTP 500)');
  await picture('last-night');
  await user.press(link('Affected hooks').first());
  await row(/order\.paid 4720/).waitFor();
  await picture('outage');

  await enter('Since', '2020-01-01');
  await enter('Until', '2020-01-02');
  await see('Found no hook.');
  await enter('Until', '2099-01-01 6:00');
  await see('Found 10 hooks.');
  await press('Replay a time range …');
  await press('Count');
  await see('Replaying 9 messages');
  await picture('replay');
  await press('Replay 9 messages');
  await row(/delivered hooks/).waitFor();
  await received('/orders 4711', 2);
}

async function addDestination(tools) {
  const { page, user, shop, picture, button, field, see, row, press, confirm, enter, openView, received } = tools;
  await openView('Tenants');
  await enter('Tenant name', 'acme');
  await press('Add a sink');
  await user.type(field('name'), 'out');
  await enter('url', `${shop.endpoint.url}/first`);
  await see(/^allow_private: /);
  await user.press(page.getByText('More options'));
  await user.choose(field('allow_private'), 'true');
  await press('Test');
  await see('acme:out: the destination is reachable');
  await picture('sink-form');
  await confirm('Add the sink');
  await button('Edit or swap out').waitFor();

  // Adding a second sink keeps the first one's URL, which the dashboard cannot read.
  await press('Add a sink');
  await user.choose(page.getByLabel('Plugin'), 'log');
  await enter('name', 'audit');
  await confirm('Add the sink');
  await button('Edit or swap audit').waitFor();
  await shop.order(4730, 'acme/shop');
  await received('/first 4730');
  await see('no hooks pending');

  await shop.api('POST', 'tenants/acme/pause');
  await shop.order(4731, 'acme/shop');
  await press('Edit or swap out');
  const otherHost = shop.endpoint.url.replace('127.0.0.1', 'localhost');
  await enter('url', otherHost);
  await see(`of acme:out (http ${shop.endpoint.url}) will go to acme:out (http ${otherHost})`);
  await picture('swap');
  await enter('url', `${shop.endpoint.url}/second`);
  await see(/pending hooks? of acme:out .* will be sent with its new options/);
  await confirm('Save the sink');
  await press('Resume: acme');
  await confirm('Resume');
  await received('/second 4731');
  await button('Pause: acme').waitFor();
  await picture('tenant');

  await openView('Sources');
  await row(`${shop.urls()[0]}/webhooks/`).locator('time').waitFor();
  await picture('sources');
  await press('Test hook: shop');
  await see(`--url '${shop.urls()[1]}'`);
  await confirm('Close');
}

async function clickOutage({ page, row, openView }) {
  await openView('Activity');
  const { width } = await page.locator('.outage .band').last().boundingBox();
  assert.ok(width < 10, 'an outage of seconds is drawn to scale');
  await page.locator('.outage').last().click();
  await row(/order\.paid 4720/).waitFor();
}

async function showNestedBody({ page, shop, press }) {
  const body = '['.repeat(10_000) + ']'.repeat(10_000);
  const { id } = await shop.post('nested', body);
  await page.goto(`${shop.urls()[1]}/#hook?id=${id}`);
  await press('Show');
  const shown = await page.locator('pre.body').textContent();
  assert.ok(shown.length < 2 * body.length, 'indentation is bounded');
  assert.equal(shown.replace(/\s/g, ''), body);
  // The endpoint refuses it, and its dead letter would head the banner in the later steps.
  while (!(await shop.api('DELETE', `dlq?id=${id}`)).deleted) await sleep(100);
}

async function deleteForgery({ page, shop, picture, see, press, confirm, openView }) {
  await fetch(`${shop.urls()[0]}/webhooks/shop`, { method: 'POST', body: MARKUP });
  await page.locator('nav b', { hasText: '1 quarantined' }).waitFor();
  await openView('Rejected');
  await press('Show body');
  await see(MARKUP);
  await picture('forgery');
  await confirm('Close');
  await press('Delete');
  await confirm('Delete 1 request');
  await see('No quarantined requests.');
}

export async function useScopedTokens({ page, picture, field, see, row, press, openView, signIn }) {
  const refused = [];
  page.on('response', (response) => [400, 403].includes(response.status()) && refused.push(response.url()));
  const changes = page.getByRole('button', { name: /^(Add|Discard|Edit|Pause:|Remove|Replay|Resend|Retry)/ });

  await openView('Rejected');
  await press('Sign out');
  await signIn(TOKENS.desk);
  await see('The status requires a token with the scope metrics:read');
  assert.deepEqual(await page.locator('nav a').allTextContents(), ['Hooks']);
  await see('This view requires a token with the scope quarantine:read');
  await openView('Hooks');
  assert.equal(await changes.count(), 0);

  await press('Sign out');
  await signIn(TOKENS.tenant);
  await see('Found 3 hooks.');
  for (const view of ['Sinks', 'Activity', 'Dead letters', 'Rejected', 'Sources', 'Tenants']) {
    await openView(view);
    assert.equal(await changes.count(), 0, view);
  }
  await row('acme').getByRole('link').click();
  await see('Tenant acme');
  assert.equal(await changes.count(), 0);
  await picture('tenant-token');
  await openView('Hooks');
  await field('Tenant').selectOption('globex');
  await see('Found no hook.');
  assert.deepEqual(refused, []);
}

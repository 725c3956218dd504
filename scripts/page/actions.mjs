// Buttons do what they say, and views agree with each other. Each check has a new shop.

import assert from 'node:assert/strict';
import { TOKENS } from './shop.mjs';

export const ACTIONS = [
  surviveFailedRefresh,
  retryHookOfPausedSink,
  retrySinkThatWasPaused,
  actOnDeletedTenant,
  showSharedSink,
  unblockKey,
  actWhileUpdatesArePaused,
  keepThePlace,
];

async function surviveFailedRefresh({ page, field, see, row, visit }) {
  await visit('#sinks');
  await field('Sink').fill('re');
  await row(/^orders/).waitFor({ state: 'detached' });
  await page.route('**/v1/sinks?search=*', (route) => route.abort(), { times: 1 });
  await see('No connection to the server.');
  await page.getByText('No connection to the server.').waitFor({ state: 'detached' });
  await row(/^refunds .*healthy/).waitFor();
  assert.ok(await field('Sink').evaluate((input) => input.matches(':focus')));
}

async function retryHookOfPausedSink({ shop, button, row, press, confirm, visit, inDialog, received }) {
  await shop.api('POST', 'sinks/orders/pause');
  const { id } = await shop.order(1);
  await visit(`#hook?id=${id}`);
  await row(/^orders pending .*paused/).waitFor();
  assert.equal(await button('Retry now: orders').count(), 0);

  await shop.api('POST', 'sinks/orders/resume');
  await received('/orders 1');
  await shop.api('POST', 'sinks/orders/pause');
  await visit(`#hook?id=${id}`);
  await press('Resend: orders');
  await inDialog('Delivery is paused');
  await confirm('Cancel');
  await press('Copy as curl');
  await inDialog('treats it as a duplicate');
}

async function retrySinkThatWasPaused({ page, shop, press, row, visit, inDialog }) {
  shop.endpoint.isDown = true;
  for (let order = 0; order < 6; order++) await shop.order(order);
  await visit('#sinks');
  await row(/^orders .*down/).getByRole('button', { name: 'Retry now' }).click();
  assert.doesNotMatch(await page.locator('#first').textContent(), /`|resume/);

  await shop.api('POST', 'sinks/orders/pause');
  await press('Send 6 hooks');
  await inDialog('sink is paused');
  assert.equal((await shop.api('GET', 'sinks/orders')).state, 'paused');
}

async function actOnDeletedTenant({ page, shop, button, row, press, confirm, visit, inDialog }) {
  const own = { name: 'out', kind: 'http', url: shop.endpoint.url, allow_private: true, final_statuses: [422] };
  await shop.api('PUT', 'tenants/initech/sinks', { sinks: [own, 'orders'] });
  await shop.addTenant('acme');
  await shop.deadLetters('acme', 1);
  await shop.deadLetters('initech', 3, 2);
  await shop.api('DELETE', 'tenants/initech');

  await visit('#sinks');
  await row(/^initech:out not configured/).waitFor();
  assert.equal(await button('Pause: initech:out').count(), 0);

  await visit('#dead');
  await press('Replay 3 dead letters to initech:out');
  await inDialog('deleted tenant');
  assert.deepEqual(await page.locator('dialog button').allTextContents(), ['Close']);
  await confirm('Close');
  await press('Replay 4 dead letters to orders');
  await inDialog('3 of them belong to a deleted tenant');
  await button('Send 1 hook').waitFor();
}

async function showSharedSink({ page, shop, picture, see, row, press, visit, signIn, openView }) {
  await shop.addTenant('acme');
  await shop.api('POST', 'sinks/orders/pause');
  await visit('#tenants');
  await row('acme sink paused').getByRole('link').click();
  await row(/^orders .*paused/).waitFor();
  await page.locator('main .buttons').getByText('sink paused').waitFor();

  await shop.order(1, 'acme/shop');
  await press('Sign out');
  await signIn(TOKENS.tenant);
  await openView('Sinks');
  await row(/^acme orders paused/).waitFor();
  await picture('shared-sink');
  await openView('Activity');
  await see('has no sink of its own');
}

/** A FIFO queue keeps order without any option. */
async function unblockKey({ shop, picture, link, see, row, press, confirm, visit }) {
  shop.endpoint.isDown = true;
  const keys = { region: 'us-east-1', access_key_id: 'test', secret_access_key: 'test' };
  const sink = { name: 'out', kind: 'sqs', queue_url: `${shop.endpoint.url}/000000000000/hooks.fifo`, ...keys };
  await shop.api('PUT', 'tenants/acme/sinks', { sinks: [sink] });
  await shop.api('POST', 'tenants/acme/pause');
  const ids = [(await shop.order(1, 'acme/shop')).id, (await shop.order(2, 'acme/shop')).id];
  await shop.api('POST', 'tenants/acme/resume');

  await visit('#blocked?tenant=acme');
  await row(ids[0]).waitFor();
  await picture('blocked');
  await visit(`#hook?id=${ids[1]}`);
  await link('blocked by an earlier hook').click();
  await see(ids[0]);
  await press('Abandon the delivery to acme:out');
  await confirm('Abandon 1 hook');
  await visit('#blocked?tenant=acme');
  await row(ids[1]).waitFor();
}

async function actWhileUpdatesArePaused({ page, shop, button, field, row, press, confirm, visit, openView, inDialog }) {
  const sinks = [{ name: 'out', kind: 'log' }];
  await shop.api('PUT', 'tenants/acme/sinks', { sinks });
  await visit('#sinks');
  await row(/^acme:out .*healthy/).waitFor();
  await press('Pause updates');
  await page.setViewportSize({ width: 375, height: 800 });
  await press('Pause: acme:out');
  await confirm('Pause');
  await row(/^acme:out .*paused/).waitFor();

  await shop.forge();
  await openView('Rejected');
  await press('Delete');
  await confirm('Delete 1 request');

  await shop.order(1, 'acme/shop');
  await visit('#tenant?tenant=acme');
  await button('Edit or swap out').dblclick();
  await field('name').fill('renamed');
  await press('Test');
  await inDialog('acme:out is paused');
  assert.equal(await page.locator('dialog').count(), 1);
}

async function keepThePlace({ page, shop, link, see, enter, visit }) {
  await Promise.all(Array.from({ length: 99 }, (_, order) => shop.order(order)));
  const position = async () => {
    await page.locator('main[aria-busy=false]').waitFor();
    return page.evaluate('scrollY');
  };
  await visit('#hooks');
  await link('Older hooks').click();
  await see('Found 49 hooks');
  assert.equal(await position(), 0);

  const last = page.locator('main a[href^="#hook?"]').last();
  await last.scrollIntoViewIfNeeded();
  const before = await position();
  await last.click();
  await see('Deliveries and their failed attempts');
  await page.goBack();
  await see('Found 49 hooks');
  assert.equal(await position(), before);

  await enter('Search hooks', 'late-event');
  await see('Found no hook');
  await shop.order('late-event');
  await see('Found 1 hook with the id or event id');
}

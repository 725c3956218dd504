// Setting up a source, and finding out why hooks are missing. It continues the operator's questions.

import assert from 'node:assert/strict';
import { createHmac } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import { MARKUP } from './shop.mjs';

export const DIAGNOSIS = [
  findWholeValue,
  editFilter,
  addFollowingSource,
  addSource,
  explainRejections,
  findFailingTenant,
];

const SECRET = 'the-signing-secret';

/** Posts to the new source, and returns the status. */
async function post(shop, headers) {
  const response = await fetch(`${shop.urls()[0]}/webhooks/umbrella.chat`, { method: 'POST', headers, body: '{}' });
  return response.status;
}

function slackHeaders(ageSeconds) {
  const time = String(Math.floor(Date.now() / 1000) - ageSeconds);
  const signature = createHmac('sha256', SECRET).update(`v0:${time}:{}`).digest('hex');
  return { 'x-slack-request-timestamp': time, 'x-slack-signature': `v0=${signature}` };
}

async function findWholeValue({ page, user, shop, picture, link, see, enter }) {
  await shop.post('whole', JSON.stringify({ customer: `Zoë ${MARKUP}`, order_number: 9105, total: '12.50' }, null, 2));
  await shop.post('partial', JSON.stringify({ customer: 'cus_a9105f', order_number: 7 }));
  await enter('Search hooks', '9105');
  await see('Found 2 hooks with “9105” in the body');
  const [whole, partial] = await page.locator('.excerpt').allTextContents();
  assert.match(whole, /onerror=alert\(1\)>", "order_number": 9105, "total"/);
  assert.match(partial, /^Part of a value: .*cus_a9105f/);
  await picture('excerpts');

  await user.press(link('Only whole values'));
  await see('Found 1 hook with “9105” as a whole value');
  await enter('Search hooks', '"order_number":9105');
  await page.locator('mark', { hasText: '"order_number": 9105' }).waitFor();
}

async function editFilter({ page, user, shop, picture, field, see, row, press, confirm, received }) {
  await page.goto(new URL('#tenant?tenant=acme', page.url()).href);
  await press('Edit or swap out');
  await user.press(page.getByText('More options'));
  await user.type(field('filter'), '{"event_type": "order.paid"}');
  await press('Test');
  await see('acme:out: ');
  await picture('edit-filter');
  await confirm('Save the sink');
  await row(/^out http:\S+ .*order\.paid/).waitFor();
  await shop.order(4732, 'acme/shop');
  await received('/second 4732');
}

async function addFollowingSource({ user, field, see, row, press, confirm, openView }) {
  await openView('Sources');
  await row(/^shop .*orders refunds if/).waitFor();
  await press('Add a source');
  await field('Source name').waitFor();
  await user.type(field('Tenant'), 'acme');
  await user.type(field('Source name'), 'store');
  await user.choose(field('Provider'), 'none');
  await field('url').waitFor({ state: 'detached' });
  await press('Test');
  await see('The source will use the sinks of acme');
  await press('Add the source');
  await see('Source acme.store accepts hooks');
  await confirm('Close');
  await row(/^acme\.store .*acme:out/).waitFor();
}

async function addSource({ page, user, shop, picture, field, see, row, press, confirm, openView }) {
  await openView('Sources');
  await row(/^shop .*orders refunds if .*order\.refunded/).waitFor();
  await press('Add a source');
  await field('Source name').waitFor();
  await user.type(field('Tenant'), 'umbrella');
  await user.type(field('Source name'), 'chat');
  await user.choose(field('Provider'), 'slack');
  await user.type(field('Signing secret'), SECRET);
  await picture('source-form');
  await user.choose(page.getByLabel('Plugin'), 'log');
  await press('Test');
  await see('umbrella.chat.out: ');
  await picture('source-test');
  await press('Add the source');
  await page.locator('dialog pre', { hasText: `${shop.urls()[0]}/webhooks/umbrella.chat` }).waitFor();
  await picture('source-created');
  await confirm('Close');
  assert.equal(await post(shop, slackHeaders(0)), 200);
  await row(/^umbrella\.chat .*umbrella\.chat\.out .*slack/).waitFor();
  await picture('routes');
}

async function explainRejections({ page, user, shop, picture, link, see, press, confirm }) {
  await post(shop, slackHeaders(1200));
  await post(shop, slackHeaders(1200));
  await post(shop, { 'stripe-signature': 't=1,v1=00', 'user-agent': `Stripe/1.0 ${MARKUP}` });
  const banner = page.locator('#first');
  await see('Source umbrella.chat rejected 2 requests of tenant umbrella');
  await banner.getByText(/umbrella\.chat.*missing_signature/).waitFor({ state: 'attached' });
  await see(/^\d problems?$/);
  assert.ok((await banner.boundingBox()).height < 40, 'the banner is one line');
  await picture('banner');
  await user.press(banner.locator('summary').first());
  await see('is dated 20 min before its arrival, and the tolerance is 5 min');
  const other = banner.locator('li', { hasText: /umbrella\.chat.*missing_signature/ });
  const advice = other.getByText('looks like one from stripe');
  assert.ok((await other.boundingBox()).height < 30, 'another problem is one line');
  assert.ok(await advice.isHidden(), 'its details are folded');
  await user.press(other.locator('summary'));
  await advice.waitFor();
  await picture('banner-open');

  await user.press(link('Show the rejections').first());
  await page.locator('main').getByText('looks like one from stripe').waitFor();
  assert.ok((await banner.boundingBox()).height < 40, 'opening a view folds the banner');
  await picture('rejections');
  await press('Details: missing_signature at umbrella.chat, tenant umbrella');
  for (const text of [`Stripe/1.0 ${MARKUP}`, 'header x-slack-signature', 'stripe-signature, ']) {
    await page.locator('dialog dd', { hasText: text }).waitFor();
  }
  await picture('sample');
  await confirm('Close');
  await press('Details: timestamp_out_of_tolerance at umbrella.chat, tenant umbrella');
  await see('20 min behind; the tolerance is 5 min');
  await confirm('Close');
}

async function findFailingTenant({ page, user, shop, picture, link, row, openView }) {
  const sinks = [{ name: 'out', kind: 'http', url: shop.endpoint.url, allow_private: true }];
  await shop.api('PUT', 'tenants/initech/sinks', { sinks });
  shop.endpoint.isDown = true;
  for (let order = 4740; order < 4746; order++) await shop.order(order, 'initech/shop');
  while ((await shop.api('GET', 'sinks/initech:out')).state !== 'down') await sleep(100);
  await openView('Tenants');
  await row('initech sink down').waitFor();
  await row('umbrella needs attention').waitFor();
  await row('acme active').waitFor();
  await picture('tenants');

  await user.press(link('initech'));
  const problems = page.getByRole('region', { name: 'Problems of the tenant' });
  await problems.getByText(/is down: initech:out\..* initech:out: \w+: HTTP 5\d\d/).waitFor();
  await problems.getByRole('button', { name: 'Retry now: initech:out' }).waitFor();
  await picture('tenant-down');
}

// Every view fits its window if tenants are named by UUIDs, and everything else has a long name too.

import assert from 'node:assert/strict';

const TENANTS = ['3f2b8c1e-7d44-4a09-9c55-0e6f1b2a9d73', '0123456789abcdef0123456789abcdef'];
const MAX_ROW_HEIGHT = 130;

export async function showLongNames({ page, shop, picture, visit }) {
  const [tenant, failing] = TENANTS;
  const sink = { name: 'order-notifications', kind: 'http', url: `${shop.endpoint.url}/orders`, allow_private: true };
  await shop.api('PUT', `tenants/${tenant}/sinks`, { sinks: [{ ...sink, final_statuses: [422] }, 'orders'] });
  await shop.api('PUT', `tenants/${failing}/sinks`, { sinks: [{ ...sink, ordered: true }] });
  const source = { name: 'customer-subscriptions', provider: 'stripe', secret: 'whsec_test', sinks: [sink] };
  await shop.api('POST', `tenants/${tenant}/sources`, source);

  const body = JSON.stringify({ type: 'customer.subscription.trial_will_end', customer: 'buyer' });
  const { id } = await shop.post(crypto.randomUUID(), body, `${tenant}/shop`);
  await shop.deadLetters(tenant, 2, 2);
  await shop.forge(tenant);
  await shop.order(1, `${tenant}/${source.name}`);
  await shop.api('POST', 'replays', { kind: 'delivered', tenant, since: '1h' });
  await shop.until('replays', ({ replays }) => replays[0].delivered === 2);
  shop.endpoint.isDown = true;
  for (const order of [2, 3]) await shop.order(order, `${failing}/shop`);
  for (let order = 4; order < 10; order++) await shop.order(order, `${tenant}/shop`);
  await shop.outageRecorded();
  await shop.until('blocked-keys', ({ entries }) => entries.length);

  const lists = ['sinks', 'lanes', 'blocked', 'activity', 'hooks', 'dead', 'rejected', 'replays', 'sources', 'tenants'];
  for (const view of [...lists, `tenant?tenant=${tenant}`, `hook?id=${id}`]) {
    await visit(`#${view}`);
    await page.locator('main', { hasText: view === 'blocked' ? failing : tenant }).waitFor();
    await picture(view.split('?')[0]);
    const heights = await page.locator('main tr').evaluateAll((rows) => rows.map((row) => row.offsetHeight));
    assert.ok(page.viewportSize().width < 700 || Math.max(...heights) <= MAX_ROW_HEIGHT, `${view}: ${heights}`);
  }
}

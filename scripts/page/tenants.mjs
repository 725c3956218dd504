// Continues the walk with API-managed tenants: the quarantine, filters, and more sinks than fit one page.

import assert from 'node:assert/strict';
import { createHmac } from 'node:crypto';

export async function walkTenants({ page, hooks, admin, token, picture, firstLine, confirm }) {
  async function api(method, path, body) {
    const headers = { authorization: `Bearer ${token}` };
    const response = await fetch(`${admin}/v1/${path}`, { method, headers, body: JSON.stringify(body) });
    assert.ok(response.ok, await response.text());
  }
  const source = (secret, wanted) => ({
    name: 'shop',
    verify: { type: 'github', secret },
    on_verify_failure: 'quarantine',
    event_type: { json: 'type' },
    sinks: [{ name: 'out', kind: 'log', filter: { event_type: wanted } }],
  });
  const openView = (name) => page.locator('nav').getByRole('link', { name }).click();

  // Both the secret and the filter are wrong.
  await api('POST', 'tenants/acme/sources', source('wrong', 'order.payed'));
  const body = JSON.stringify({ type: 'order.paid' });
  const headers = { 'x-hub-signature-256': `sha256=${createHmac('sha256', 'right').update(body).digest('hex')}` };
  await fetch(`${hooks}/webhooks/acme.shop`, { method: 'POST', headers, body });
  await firstLine('1 request failed verification');
  await page.locator('#first > details > summary').click();
  await page.getByRole('link', { name: 'Show the quarantine' }).click();
  await picture('quarantine');
  await api('PUT', 'tenants/acme/sources/shop', source('right', 'order.payed'));
  await page.getByRole('button', { name: 'Release', exact: true }).click();
  await confirm();
  await page.getByRole('row', { name: /quarantine: .*id .*done/ }).waitFor();

  await openView('Hooks');
  const filtered = page.getByRole('row', { name: /order\.paid.*filtered/ });
  await filtered.waitFor();
  await picture('filtered');
  await filtered.getByRole('link').click();
  await api('PUT', 'tenants/acme/sources/shop', source('right', 'order.paid'));
  await page.getByRole('button', { name: 'Route again' }).click();
  await confirm();
  await page.getByRole('cell', { name: 'delivered' }).waitFor();

  // A replay routes filtered hooks with the corrected filter.
  await api('PUT', 'tenants/acme/sources/shop', source('right', 'order.payed'));
  await fetch(`${hooks}/webhooks/acme.shop`, { method: 'POST', headers, body });
  await api('PUT', 'tenants/acme/sources/shop', source('right', 'order.paid'));
  await page.goto(`${admin}/#hooks?state=filtered&since=1h`);
  for (const name of ['Replay a time range', 'Count', 'Replay 1 hook']) await page.getByRole('button', { name }).click();
  await page.getByRole('row', { name: /filtered hooks.*done 1 / }).waitFor();

  // The last sinks by name are beyond the first page.
  const sinks = Array.from({ length: 10 }, (_, index) => ({ name: `out${index}`, kind: 'log' }));
  for (let tenant = 10; tenant < 22; tenant++) await api('PUT', `tenants/t${tenant}/sinks`, { sinks });
  await api('POST', 'sinks/t21:out9/pause');
  await api('POST', 'tenants/t10/pause');
  await openView('Sinks');
  await firstLine('No action needed');
  await page.locator('#first > details > summary').click();
  await page.locator('#first').getByText('1 of 122 sinks is paused: t21:out9.').waitFor();
  await page.locator('#first').getByText('1 tenant is paused: t10.').waitFor();
  await page.getByRole('rowheader', { name: 't21:out9' }).waitFor();
  assert.equal(await page.getByRole('rowheader').count(), 100);
  await picture('many-sinks');
  await page.getByRole('searchbox', { name: 'Sink' }).fill('T21:out8');
  await page.getByRole('rowheader', { name: 't21:out8' }).waitFor();

  // Without the tenant's last sink, the backlog of a source that follows it is not delivered.
  await api('PUT', 'tenants/t10/sinks', { sinks: [sinks[0]] });
  await api('POST', 'tenants/t10/sources', { name: 'billing', verify: { type: 'none' } });
  await fetch(`${hooks}/webhooks/t10/billing`, { method: 'POST', body });
  await page.goto(`${admin}/#tenant?tenant=t10`);
  await page.getByRole('button', { name: /^Remove/ }).click();
  const dialog = page.getByRole('dialog');
  await dialog.getByText('are not delivered until you add a sink').waitFor();
  assert.doesNotMatch(await dialog.innerText(), /No pending hooks/);
  await page.keyboard.press('Escape');
}

// A list, its count, its links and its actions select the same hooks. Each check has a new shop.

import assert from 'node:assert/strict';

export const SELECTIONS = [
  discardOneTenant,
  followTenantLinks,
  typeAndClick,
  replayWhatIsListed,
  replayDeletedTenant,
  discardAfterReuse,
  openTakenName,
  countWhatIsLinked,
  enterRanges,
  undoAgeFilter,
];

/** Two tenants with dead letters at one shared sink, and with quarantined requests. */
async function troubledTenants({ shop }) {
  for (const [tenant, count] of Object.entries({ umbrella: 2, hooli: 3 })) {
    await shop.addTenant(tenant);
    await shop.deadLetters(tenant, count);
    for (let forged = 1; forged < count; forged++) await shop.forge(tenant);
  }
}

const tenantsOf = async (shop, list) => (await shop.api('GET', list)).entries.map((entry) => entry.tenant_id);

async function discardOneTenant(tools) {
  const { shop, link, see, press, confirm, visit, picture, inDialog } = tools;
  await troubledTenants(tools);

  await visit('#tenant?tenant=umbrella');
  await link('Show the dead letters').last().click();
  await press('Discard 2 dead letters to orders');
  await inDialog(/tenant umbrella, sink orders/);
  await picture('discard');
  await confirm('Discard 2 dead letters');
  await see('No dead letters.');
  assert.deepEqual(await tenantsOf(shop, 'dlq'), ['hooli', 'hooli', 'hooli']);

  await visit('#tenant?tenant=umbrella');
  await link('Show the quarantine').last().click();
  await press('Delete all');
  await inDialog(/tenant umbrella/);
  await confirm('Delete 1 request');
  assert.deepEqual(await tenantsOf(shop, 'quarantine'), ['hooli', 'hooli']);

  await visit('#dead');
  await press('Discard 3 dead letters to orders');
  await inDialog(/all tenants, sink orders/);
}

async function followTenantLinks(tools) {
  const { page, shop, row, visit } = tools;
  await troubledTenants(tools);
  const sinks = ['orders', ...['one', 'two'].map((name) => ({ name, kind: 'log' }))];
  await shop.api('PUT', 'tenants/umbrella/sinks', { sinks });
  await shop.api('POST', 'tenants/umbrella/sources', { name: 'chat', provider: 'github', secret: 'secret' });
  await shop.order(1, 'umbrella/chat');
  for (const name of ['one', 'two']) await shop.api('POST', `sinks/umbrella:${name}/pause`);
  await shop.order(2, 'umbrella/shop');
  await shop.api('POST', 'replays', { kind: 'quarantine', tenant: 'hooli' });
  await visit('#tenant?tenant=umbrella');
  for (const text of ['Show the rejections', 'Show the sinks']) await page.locator('main').getByText(text).first().waitFor();

  // The links of the linked views count too.
  const targets = new Set(['#tenant?tenant=umbrella', '#replays?tenant=umbrella']);
  const views = new Set();
  for (const target of targets) {
    const [view, query] = target.split('?');
    if (view === '#hook') continue;
    assert.equal(new URLSearchParams(query).get('tenant'), 'umbrella', target);
    await visit(target);
    assert.doesNotMatch(await page.locator('main').innerText(), /hooli/, target);
    assert.equal(await page.locator('main [role=alert]').innerText(), '', target);
    if (views.has(view)) continue;
    views.add(view);
    const links = await page.locator('main a[href]').evaluateAll((all) => all.map((node) => node.getAttribute('href')));
    links.forEach((href) => targets.add(href));
  }
  assert.deepEqual([...views].sort(), ['#activity', '#dead', '#hooks', '#rejected', '#replays', '#sinks', '#tenant']);
  await visit('#replays');
  await row(/tenant hooli/).waitFor();
}

async function typeAndClick(tools) {
  const { page, button, field, visit, inDialog } = tools;
  await troubledTenants(tools);
  for (const [view, before, after, confirmation] of [
    ['#rejected', 'Delete all', 'Delete all', 'Delete 1 request'],
    ['#dead', 'Discard 5 dead letters to orders', 'Discard 2 dead letters to orders', 'Discard 2 dead letters'],
  ]) {
    await visit(view);
    await field('Tenant').fill('umbrella');
    await button(before).click({ force: true });
    await page.locator('main').getByText('hooli').first().waitFor({ state: 'detached' });
    await page.waitForTimeout(500);
    assert.equal(await page.locator('dialog').count(), 0, 'the replaced view has opened a dialog');

    await field('Since').fill('yesterday');
    assert.ok(await button(after).isDisabled(), 'the filters are not applied');
    await field('Since').fill('');
    await button(after).click();
    await inDialog(confirmation);
  }

  await visit('#dead?tenant=umbrella');
  await field('Tenant').fill('hooli');
  await page.keyboard.press('Enter');
  await page.goBack();
  await button('Discard 2 dead letters to orders').click({ trial: true });
  assert.equal(await field('Tenant').inputValue(), 'umbrella');
}

async function replayWhatIsListed(tools) {
  const { page, shop, button, field, link, see, press, visit, inDialog } = tools;
  await troubledTenants(tools);
  await shop.order(1, 'hooli/shop');
  const [{ code }] = (await shop.api('GET', 'dlq')).entries;

  for (const filter of [`state=dead&code=${code}`, `code=${code}`, 'state=dead']) {
    await visit(`#hooks?tenant=hooli&since=1h&${filter}`);
    await see('Found 3 hooks');
    assert.equal(await button('Replay a time range …').count(), 0, filter);
  }
  await link('Replay the dead letters').click();
  await button('Replay 3 dead letters to orders').waitFor();

  await visit('#hooks?tenant=hooli&since=1h&state=delivered');
  await press('Replay a time range …');
  await press('Count');
  await inDialog(/Replaying 1 message.*tenant hooli, since/s);
  await field('Target sink').fill('order');
  await page.keyboard.press('Enter');
  await inDialog('no sink named order; did you mean orders?');
}

async function replayDeletedTenant({ shop, field, press, visit, inDialog }) {
  await shop.addTenant('hooli');
  await shop.deadLetters('hooli', 2);
  const minute = new Date().toLocaleTimeString('en-GB', { timeZone: 'Europe/Berlin', timeStyle: 'short' });
  const day = new Date().toLocaleDateString('sv', { timeZone: 'Europe/Berlin' });
  await shop.api('DELETE', 'tenants/hooli');
  await shop.api('PUT', 'tenants/hooli/sinks?reuse=true', { sinks: ['orders'] });
  await shop.order(1, 'hooli/shop');

  await visit('#hooks?tenant=hooli&since=1h');
  await press('Replay a time range …');
  await field('Until').fill(day);
  await field('Target sink').fill('refunds');
  await press('Count');
  await inDialog('covers two tenants with this name');
  await field('Until').fill(minute);
  await press('Count');
  await inDialog('Replaying 2 hooks to refunds');
}

async function discardAfterReuse({ page, shop, field, link, see, press, confirm, visit, inDialog }) {
  await shop.addTenant('hooli');
  await shop.deadLetters('hooli', 3);
  await shop.api('DELETE', 'tenants/hooli');
  await shop.api('PUT', 'tenants/hooli/sinks?reuse=true', { sinks: ['orders'] });
  await shop.deadLetters('hooli', 1);

  await visit('#dead');
  await press('Discard 4 dead letters to orders');
  await inDialog('This includes 3 dead letters of a deleted tenant');
  await page.keyboard.press('Escape');

  await visit('#tenant?tenant=hooli');
  await link('Show the dead letters').last().click();
  await press('Discard 1 dead letter to orders');
  await confirm('Discard 1 dead letter');
  await see('No dead letters.');

  await page.locator('select[name=deleted]').selectOption('deleted');
  await press('Discard 3 dead letters to orders');
  await inDialog(/deleted tenant hooli, sink orders/);
  await page.keyboard.press('Escape');

  await field('Tenant').fill('');
  await page.keyboard.press('Enter');
  await page.waitForURL(/#dead$/);
}

async function openTakenName({ shop, button, see, visit }) {
  await shop.api('POST', 'tenants/hooli/sources', { name: 'chat', verify: { type: 'none' }, sinks: ['orders'] });
  await shop.order(1, 'hooli/chat');
  await shop.api('DELETE', 'tenants/hooli/sources/chat?deliveries=dead_letter');

  await visit('#tenant?tenant=hooli');
  await see('still has stored hooks');
  assert.equal(await button('Add a sink').count(), 0);

  await shop.api('DELETE', 'tenants/hooli');
  await visit('#tenant?tenant=hooli');
  await see('was deleted');
}

async function countWhatIsLinked({ page, shop, link, visit }) {
  await shop.addTenant('hooli');
  await shop.deadLetters('hooli', 3);
  const since = Date.now();
  await shop.deadLetters('hooli', 2);

  await visit(`#dead?since=${since}`);
  await link(/^2$/).click();
  await page.waitForURL(/code=/);
  await page.locator('main[aria-busy=false]').waitFor();
  assert.equal(await page.locator('main a[href^="#hook?"]').count(), 2);
}

/** The browser is in Berlin, and its clock says 2026-03-04 20:04. */
const RANGES = [
  ['19:00', '21:00', '2026-03-04 19:00:00', '2026-03-04 21:00:59'],
  ['22:00', '2:00', '2026-03-03 22:00:00', '2026-03-04 02:00:59'],
  ['20:01:11', '20:01:11', '2026-03-04 20:01:11', '2026-03-04 20:01:11'],
  ['2026-03-01', '17:00', '2026-03-01 00:00:00', '2026-03-01 17:00:59'],
  ['2026-03-01', '2026-03-01', '2026-03-01 00:00:00', '2026-03-01 23:59:59'],
  ['', '21:00', '', '2026-03-04 21:00:59'],
  ['2d', '20:00', '2026-03-02 20:04:00', '2026-03-04 20:00:59'],
  ['', '9:00', '', '2026-03-04 09:00:59'],
];

async function enterRanges({ page, shop, field, see, enter, visit }) {
  const { id } = await shop.order(1);
  await visit('#hooks');
  const listed = await page.locator('main time').first().textContent();
  await enter('Since', listed);
  await enter('Until', listed);
  await page.waitForURL(/until=/);
  await page.locator('main[aria-busy=false]').waitFor();
  await see(id);

  // Without the live state, the dashboard trusts the browser's clock.
  await page.route('**/v1/whoami', (route) => route.fulfill({ json: { scopes: ['hooks:read'], tenants: null } }));
  await page.clock.setFixedTime(new Date('2026-03-04T20:04:00.500+01:00'));
  for (const [since, until, ...expected] of RANGES) {
    await visit('#hooks');
    await field('Since').fill(since);
    await enter('Until', until);
    await page.waitForURL(/until=\d+999/);
    await page.locator('main[aria-busy=false]').waitFor();
    assert.deepEqual([await field('Since').inputValue(), await field('Until').inputValue()], expected);
  }

  const before = page.url();
  await enter('Since', '19:00');
  assert.match(await field('Until').evaluate((input) => input.validationMessage), /ends before it begins/);
  assert.equal(page.url(), before);
  await enter('Until', '18:00');
  assert.equal(page.url(), before);
  await enter('Since', '2026-03-02');
  await page.waitForURL(/since=/);
}

async function undoAgeFilter({ page, field, enter, visit }) {
  await visit('#hooks');
  for (let round = 0; round < 3; round++) {
    await enter('Since', '1h');
    await page.waitForURL(/since=/);
    await page.locator('main[aria-busy=false]').waitFor();
    await page.goBack();
    assert.equal(new URL(page.url()).hash, '#hooks');
    await page.locator('main[aria-busy=false]').waitFor();
    assert.equal(await field('Since').inputValue(), '');
  }
}

// @ts-check
// Requests that were not accepted: their counts by source and reason, and the quarantine.

/** @import { Page, Quarantined, Query, Rejections } from './types.js' */

import { may } from './access.js';
import { get, now, send } from './api.js';
import { readBody, readable } from './body.js';
import { filters } from './filters.js';
import { ask, button, count, empty, h, link, number, size, table, time } from './parts.js';
import { rejectionList } from './rejections.js';
import { countReplay, startReplay } from './replay-dialog.js';

const PAGE = 50;
const QUARANTINE_COLUMNS = { Received: '', Source: '', Tenant: '', Size: 'number', Reason: 'rest', Actions: 'actions' };

/** @param {Query} query */
export function rejected(query) {
  const { source_id, tenant, since, cursor } = query;
  const filter = { source_id, tenant, since };
  /** @type {Page<Rejections> | false} */
  let rejections;
  /** @type {Page<Quarantined> | false} */
  let quarantined;
  return {
    async load() {
      [rejections, quarantined] = await Promise.all([
        may('metrics:read') && get('rejections', { tenant, since: since ?? '3d' }),
        may('quarantine:read') && get('quarantine', { ...filter, cursor, limit: PAGE }),
      ]);
    },
    draw: () => [
      filters('rejected', query, { since: ['Since'], source_id: ['Source'], tenant: ['Tenant'] }),
      rejections && h('section', null, rejectionList(rejections.entries, filter)),
      quarantined && h('section', null, quarantineList(quarantined, filter)),
    ],
  };
}

/**
 * @param {Page<Quarantined>} page
 * @param {Query} filter
 */
function quarantineList({ entries, next_cursor: cursor }, filter) {
  const heading = h('h2', null, 'Quarantine');
  const older = cursor && link('Older requests', 'rejected', { ...filter, cursor });
  if (!entries.length) return [heading, empty('No quarantined requests.'), older];
  const rows = entries.map((entry) => ({
    key: entry.id,
    cells: [
      time(entry.received_at),
      entry.source_id,
      entry.tenant_id ?? '–',
      size(entry.size),
      entry.reason,
      [button('Show body', () => showBody(entry.id)), actions({ id: entry.id }, '')],
    ],
  }));
  const advice = h('p', null, 'If a secret is wrong, correct it and reload the configuration. Then release the requests.');
  return [
    heading,
    h('div', { class: 'toolbar' }, advice, h('div', { class: 'buttons' }, actions(filter, ' all'))),
    table('Quarantined requests, newest first', QUARANTINE_COLUMNS, rows),
    older,
  ];
}

/** @type {(filter: Query, suffix: string) => unknown[]} */
const actions = (filter, suffix) => [
  may('quarantine:write', 'replays:write') && button(`Release${suffix}`, () => release(filter)),
  may('quarantine:write') && button(`Delete${suffix}`, () => remove(filter)),
];

/** @param {string} id */
async function showBody(id) {
  const body = h('pre', { tabindex: 0 }, readable(await readBody(`quarantine/${id}`)));
  ask({ title: 'Unverified body', text: `Request ${id}`, fields: body, close: 'Close' });
}

/** @param {Query} filter */
async function release(filter) {
  const replay = { kind: 'quarantine', ...filter };
  ask({
    title: 'Release quarantined requests',
    text: 'Verifies them with the current secrets and delivers those that pass. The others stay in quarantine.',
    go: `Verify ${count(await countReplay(replay), 'request')}`,
    run: () => startReplay(replay),
  });
}

/** @param {Query} filter */
async function remove(filter) {
  // Requests that arrive while the dialog is open are kept.
  const query = { ...filter, until: String(now()) };
  let what = filter.id ? '1 request' : 'all matching requests';
  if (may('replays:write')) what = count(await countReplay({ kind: 'quarantine', ...query }), 'request');
  ask({
    title: 'Delete quarantined requests',
    text: 'They cannot be recovered, and their senders will not retry them.',
    go: `Delete ${what}`,
    danger: true,
    async run(_, progress, signal) {
      let total = 0;
      for (;;) {
        const { deleted } = await send('DELETE', 'quarantine', { query, signal });
        if (!deleted) return;
        total += deleted;
        progress(`${number(total)} deleted`);
      }
    },
  });
}

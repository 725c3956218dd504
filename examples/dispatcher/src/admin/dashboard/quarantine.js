// @ts-check
// Requests that were not accepted: their counts by source and reason, and the quarantine.

/** @import { Page, Quarantined, Query, Rejections } from './types.js' */

import { may } from './access.js';
import { get, send } from './api.js';
import { readBody, readable } from './body.js';
import { HOLDER, filters } from './filters.js';
import { ask, button, count, empty, h, link, number, size, table, time } from './parts.js';
import { rejectionList } from './rejections.js';
import { countReplay, startReplay } from './replay-dialog.js';
import { select, selected } from './selection.js';
import { ownerOf } from './source-editor.js';

const PAGE = 50;
const QUARANTINE_COLUMNS = { Received: '', Source: '', Tenant: '', Size: 'number', Reason: 'rest', Actions: 'actions' };

/** @param {Query} query */
export function rejected(query) {
  const filter = select(query, 'tenant', 'deleted', 'source_id', 'since');
  const { tenant, since, cursor } = query;
  /** @type {Page<Rejections> | false} */
  let rejections;
  /** @type {Page<Quarantined> | false} */
  let quarantined;
  return {
    async load() {
      [rejections, quarantined] = await Promise.all([
        may('metrics:read') && !filter.deleted && get('rejections', { tenant, since: since ?? '3d' }),
        may('quarantine:read') && get('quarantine', { ...filter, cursor, limit: PAGE }),
      ]);
    },
    draw: () => [
      filters('rejected', query, { since: ['Since'], source_id: ['Source'], tenant: ['Tenant'], deleted: HOLDER }),
      rejections && h('section', null, rejectionList(rejections.entries, filter)),
      quarantined && h('section', null, quarantineList(quarantined, filter, !cursor)),
    ],
  };
}

/**
 * @param {Page<Quarantined>} page
 * @param {Query} filter
 * @param {boolean} isFirstPage
 */
function quarantineList({ entries, next_cursor: cursor }, filter, isFirstPage) {
  const heading = h('h2', null, 'Quarantine');
  const older = cursor && link('Older requests', 'rejected', { ...filter, cursor });
  if (!entries.length) return [heading, empty('No quarantined requests.'), older];
  /** @type {(entry: Quarantined) => Query} */
  const only = ({ id, tenant_id: tenant }) => ({ tenant: tenant ?? undefined, deleted: filter.deleted, id });
  const rows = entries.map((entry) => ({
    key: entry.id,
    cells: [
      time(entry.received_at),
      entry.source_id,
      entry.tenant_id ?? '–',
      size(entry.size),
      entry.reason,
      [button('Show body', () => showBody(entry.id)), actions(only(entry), '', 1)],
    ],
  }));

  // Up to the newest that is shown: what arrives later is another decision.
  const all = { ...filter, until: String(Math.max(...entries.map((entry) => entry.received_at))) };
  const buttons = isFirstPage && actions(all, ' all', cursor ? undefined : entries.length);
  return [
    heading,
    h('div', { class: 'toolbar' }, advice(entries, filter), h('div', { class: 'buttons' }, buttons)),
    table('Quarantined requests, newest first', QUARANTINE_COLUMNS, rows),
    older,
  ];
}

/**
 * Says where the secrets of the listed sources are.
 * @param {Quarantined[]} entries
 * @param {Query} filter
 */
function advice(entries, { tenant, deleted }) {
  if (deleted) return h('p', null, 'The requests of a deleted tenant are never released.');
  const ids = [...new Set(entries.map((entry) => entry.source_id))];
  const managed = ids.filter(ownerOf);
  const edit = link('edit the source', 'sources', { tenant, search: managed.length === 1 ? managed[0] : null });
  const inFile = 'correct it in the configuration file and reload. A secret in an environment variable needs a restart';
  const remedy = managed.length === ids.length ? edit : managed.length ? [edit, ' or, if the file defines it, ', inFile] : inFile;
  return h('p', null, 'If a secret is wrong, ', remedy, '. Then release the requests.');
}

/** @type {(filter: Query, suffix: string, listed?: number) => unknown[]} `listed` is absent if there are further pages. */
const actions = (filter, suffix, listed) => [
  may('quarantine:write', 'replays:write') && !filter.deleted && button(`Release${suffix}`, () => release(filter)),
  may('quarantine:write') && button(`Delete${suffix}`, () => remove(filter, listed)),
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
    text: [selected(filter), 'Verifies them with the current secrets and delivers those that pass. The others stay in quarantine.'],
    go: `Verify ${count(await countReplay(replay), 'request')}`,
    run: () => startReplay(replay),
  });
}

/**
 * @param {Query} query
 * @param {number} [listed]
 */
async function remove(query, listed) {
  const total = may('replays:write') && !query.deleted ? await countReplay({ kind: 'quarantine', ...query }) : listed;
  const what = total === undefined ? `more than ${PAGE} requests` : count(total, 'request');
  ask({
    title: 'Delete quarantined requests',
    text: [selected(query), 'They cannot be recovered, and their senders will not retry them.'],
    go: `Delete ${what}`,
    danger: true,
    async run(_, progress, signal) {
      let done = 0;
      for (;;) {
        const { deleted } = await send('DELETE', 'quarantine', { query, signal });
        if (!deleted) return;
        done += deleted;
        progress(`${number(done)} deleted`);
      }
    },
  });
}

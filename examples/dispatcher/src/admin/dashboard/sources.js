// @ts-check
// Sources, each with its URL and its last hook.

/** @import { Page, Query, Source } from './types.js' */

import { get } from './api.js';
import { shellQuote } from './body.js';
import { filters } from './filters.js';
import { button, empty, h, link, showCommand, table, time } from './parts.js';

const COLUMNS = {
  Source: 'name',
  Tenant: 'labelled',
  URL: 'rest',
  Verification: 'labelled',
  'Managed by': 'labelled',
  'Last hook': 'labelled',
  Actions: 'actions',
};

/** @param {Query} query */
export function sources(query) {
  /** @type {Page<Source>} */
  let page;
  return {
    async load() {
      page = await get('sources', query);
    },
    draw: () => [filters('sources', query, { search: ['Source'], tenant: ['Tenant'] }), sourceList(page, query)],
  };
}

/**
 * @param {Page<Source>} page
 * @param {Query} query
 */
export function sourceList({ entries, next_cursor: cursor }, query) {
  const rows = entries.map((source) => row(source, query.tenant));
  return [
    rows.length ? table('Sources', COLUMNS, rows) : empty('No source matches.'),
    cursor && link('More sources', 'sources', { ...query, cursor }),
  ];
}

/**
 * @param {Source} source
 * @param {string} [tenant]
 */
function row(source, tenant) {
  const { source_id, last_hook_at: last } = source;
  return {
    key: source_id,
    cells: [
      source_id,
      source.tenant ?? 'shared',
      [
        h('code', null, source.url),
        source.error && h('div', { class: 'bad error' }, source.error),
      ],
      source.verification ?? '–',
      source.managed_by === 'api' ? 'API' : 'file',
      last ? link(time(last), 'hooks', { source_id, tenant }) : 'none',
      source.verification === 'none' && button('Test hook', () => testHook(source), `Test hook: ${source_id}`),
    ],
  };
}

/**
 * Shows a command, because the content security policy forbids requests to the ingest listener.
 * @param {Source} source
 */
function testHook(source) {
  const command = `curl ${shellQuote(source.url)} \\\n  -H 'content-type: application/json' -d '{"test":true}'`;
  return showCommand(`Send a test hook to ${source.source_id}`, command);
}

// @ts-check
// Sources, each with its URL, its route and its last hook.

/** @import { Page, Query, Source, SourceRoute } from './types.js' */

import { ADMIN_URL, may } from './access.js';
import { get } from './api.js';
import { shellQuote } from './body.js';
import { filters } from './filters.js';
import { button, empty, h, link, prose, showCommand, table, time } from './parts.js';
import { addSource, deleteSource, editSource } from './source-editor.js';

const COLUMNS = {
  Source: 'name',
  Tenant: 'labelled',
  URL: 'wide',
  Sinks: 'wide labelled',
  Verification: 'labelled',
  'Managed by': 'labelled',
  'Last hook': 'labelled',
  Actions: 'actions several',
};

/** @param {Query} query */
export function sources(query) {
  /** @type {Page<Source>} */
  let page;
  return {
    async load() {
      page = await get('sources', query);
    },
    draw() {
      const bar = filters('sources', query, { search: ['Source'], tenant: ['Tenant'] });
      const hasShared = !query.tenant && page.entries.some(({ tenant, route }) => !tenant && route);
      return [
        h('div', { class: 'toolbar' }, bar, addSourceButton(query.tenant)),
        sourceList(page, query),
        hasShared && empty("A tenant's own sinks replace those of a shared source. Filter by tenant to see its routes."),
      ];
    },
  };
}

export const mayEditSources = () => may('sources:read', 'sources:write');

/** @param {string} [tenant] */
export const addSourceButton = (tenant) => mayEditSources() && button('Add a source', () => addSource(tenant));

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
        source.url ? h('code', null, source.url) : 'none',
        source.error && h('div', { class: 'bad error' }, prose(source.error)),
      ],
      source.route ? routeOf(source.route, tenant) : '–',
      source.verification ?? '–',
      source.managed_by === 'api' ? 'API' : 'file',
      last ? link(time(last), 'hooks', { source_id, tenant }) : 'none',
      [
        source.url && source.verification && button('Test hook', () => testHook(source, tenant), `Test hook: ${source_id}`),
        source.managed_by === 'api' && mayEditSources() && [
          button('Edit …', () => editSource(source_id), `Edit: ${source_id}`),
          button('Delete', () => deleteSource(source_id), `Delete: ${source_id}`),
        ],
      ],
    ],
  };
}

/**
 * @param {SourceRoute} route
 * @param {string} [selected] The selected tenant, whose view of the sinks would omit the shared ones.
 */
function routeOf({ sinks, of_tenant: tenant }, selected) {
  /** @param {string} name */
  const sinkLink = (name) => (selected ? link(name, 'hooks', { sink: name, tenant: selected }) : link(name, 'sinks', { find: name }));
  const lines = sinks.map(({ name, filter }) =>
    h('div', null, sinkLink(name), filter && [' if ', h('code', null, condition(filter))]),
  );
  return [lines, tenant && h('small', null, link("The tenant's own sinks", 'tenant', { tenant }))];
}

/**
 * A filter on one line, with spaces at which it can wrap.
 * @param {object} filter
 */
const condition = (filter) => JSON.stringify(filter, null, 1).replace(/\n */g, ' ');

/**
 * Shows a command, because the content security policy forbids requests to the ingest listener.
 * @param {Source} source
 * @param {string} [tenant]
 */
function testHook(source, tenant) {
  const unsigned = `curl ${shellQuote(source.url ?? '')} \\\n  -H 'content-type: application/json' -d '{"test":true}'`;
  const secret = source.managed_by === 'api' ? "DISPATCHER_SECRET='the secret' " : '# Without ./dispatcher.toml, set DISPATCHER_SECRET.\n';
  const ofTenant = tenant && !source.tenant ? ` --tenant ${shellQuote(tenant)}` : '';
  const signed = `${secret}dispatcher trigger ${shellQuote(source.source_id)}${ofTenant} --url ${shellQuote(ADMIN_URL)}`;
  return showCommand(`Send a test hook to ${source.source_id}`, source.verification === 'none' ? unsigned : signed);
}

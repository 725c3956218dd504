// @ts-check
// The list of tenants, and one tenant with its sinks and sources.

/** @import { Page, Query, Sink, SinkEntry, Source, Tenant, TenantSummary } from './types.js' */

import { may, mayOpen } from './access.js';
import { get, request } from './api.js';
import { ask, button, empty, h, link, number, table, url } from './parts.js';
import { definitionOf, editSink, readTenant, removeSink } from './sink-editor.js';
import { sourceList } from './sources.js';

const TENANT_COLUMNS = { Tenant: 'name', State: '', 'Managed by': 'labelled', 'Own sources': 'number', Sinks: 'rest' };
const SINK_COLUMNS = { Sink: 'name', To: '', State: '', Options: 'id rest quiet', Actions: 'actions' };

/** @param {Query} query */
export function tenants({ cursor }) {
  /** @type {Page<TenantSummary>} */
  let page;
  return {
    async load() {
      page = await get('tenants', { cursor });
    },
    draw: () => [
      nameForm(),
      page.entries.length ? table('Tenants', TENANT_COLUMNS, page.entries.map(tenantRow)) : empty('No tenants yet.'),
      page.next_cursor && link('More tenants', 'tenants', { cursor: page.next_cursor }),
    ],
  };
}

function nameForm() {
  /** @param {Event & { target: HTMLFormElement }} event */
  function onsubmit(event) {
    event.preventDefault();
    location.hash = url('tenant', Object.fromEntries(new FormData(event.target)));
  }
  const input = { name: 'tenant', required: true, pattern: '[\\w\\-]{1,64}', title: '1 to 64 letters, digits, _ or -' };
  const submit = h('button', null, may('routes:write') ? 'Open or add' : 'Open');
  return h('form', { class: 'filters', onsubmit }, h('label', null, 'Tenant name', h('input', input)), submit);
}

/** @type {(dot: string, label?: string) => unknown[]} */
const badge = (dot, label = dot) => [h('i', { class: `dot ${dot}` }), label];

/** @param {Tenant | TenantSummary} record */
function tenantState({ error, paused }) {
  if (error) return badge('broken');
  return paused ? badge('paused') : badge('info', 'active');
}

/** @param {TenantSummary} summary */
const tenantRow = (summary) => ({
  key: summary.tenant,
  cells: [
    link(summary.tenant, 'tenant', { tenant: summary.tenant }),
    tenantState(summary),
    summary.managed_by === 'api' ? 'API' : 'file',
    number(summary.sources.length),
    [summary.sinks.join(', ') || 'those of each source', summary.error && h('div', { class: 'bad error' }, summary.error)],
  ],
});

/** @param {Query} query */
export function tenant({ tenant: name = '' }) {
  /** @type {Tenant} */
  let record;
  /** @type {Page<Source> | false} */
  let sources;
  /** @type {{ sinks: Sink[] } | false} */
  let status;
  return {
    async load() {
      [record, sources, status] = await Promise.all([
        readTenant(name),
        may('sources:read') && get('sources', { tenant: name }),
        may('metrics:read') && get('sinks', { tenant: name }),
      ]);
    },
    draw() {
      const rows = record.sinks?.map((entry, index) => sinkRow(record, entry, index, status ? status.sinks : []));
      const noSinks = record.isNew
        ? 'This tenant does not exist. Adding a sink creates it.'
        : 'This tenant uses the sinks of each source.';
      return [
        h('h2', null, `Tenant ${name}`),
        h(
          'div',
          { class: 'buttons' },
          isEditable(record) && button('Add a sink', () => editSink(record)),
          !record.isNew && [
            may('routes:write') && pauseButton(record),
            h('span', null, tenantState(record)),
            mayOpen('hooks') && link('Show its hooks', 'hooks', { tenant: name }),
          ],
        ),
        record.error && h('p', { class: 'bad error' }, record.error),
        h('h2', null, 'Sinks'),
        rows ? table('Sinks of the tenant', SINK_COLUMNS, rows) : empty(noSinks),
        hasSinksInFile(record) && empty('To change these sinks, edit the configuration file and reload it.'),
        sources && !record.isNew && [h('h2', null, 'Sources'), sourceList(sources, { tenant: name })],
      ];
    },
  };
}

/** @param {Tenant} record */
const hasSinksInFile = (record) => record.managed_by === 'file' && record.sinks !== null;

/** @param {Tenant} record */
const isEditable = (record) => may('routes:write') && !hasSinksInFile(record);

/**
 * @param {Tenant} record
 * @param {SinkEntry} entry
 * @param {number} index
 * @param {Sink[]} states
 */
function sinkRow(record, entry, index, states) {
  const { name = 'unnamed', kind, ...options } = definitionOf(entry);
  const state = states.find((sink) => sink.name === (kind === 'configured' ? name : `${record.tenant}:${name}`));
  const settings = Object.entries(options).map(([key, value]) => `${key} = ${JSON.stringify(value)}`);
  return {
    cells: [
      name,
      state ? `${state.kind} ${state.to}` : kind,
      state ? badge(state.state) : '–',
      settings.join(', '),
      isEditable(record) && [
        button('Swap …', () => editSink(record, index), `Swap ${name}`),
        button('Remove', () => removeSink(record, index), `Remove ${name}`),
      ],
    ],
  };
}

/** @param {Tenant} record */
function pauseButton({ tenant: name, paused }) {
  const verb = paused ? 'Resume' : 'Pause';
  const dialog = {
    title: `${verb}: ${name}`,
    text: paused ? 'Delivers its pending hooks.' : 'Its hooks are still accepted, and stay pending at every sink.',
    go: verb,
    run: () => request('POST', `tenants/${encodeURIComponent(name)}/${verb.toLowerCase()}`),
  };
  return button(verb, () => ask(dialog), dialog.title);
}

// @ts-check
// The list of tenants, and one tenant with its sinks and sources.

/** @import { Lane, Page, Query, Sink, SinkEntry, Source, SourceDefinition, Status, Tenant, TenantSummary } from './types.js' */

import { caller, may, mayOpen, ownTenant } from './access.js';
import { get, live, request } from './api.js';
import { NAME_INPUT, ask, button, destination, empty, h, link, navigate, number, prose, table, url } from './parts.js';
import { isRedacted } from './schema-form.js';
import { definitionOf, editSink, readTenant, removeSink } from './sink-editor.js';
import { editSource } from './source-editor.js';
import { addSourceButton, mayEditSources, sourceList } from './sources.js';
import { problemNotices } from './status.js';
import { badge, tenantState } from './tenant-health.js';

/** The server lists the most urgent lanes first. */
const MAX_LANES = 1000;
const TENANT_COLUMNS = { Tenant: 'name', State: '', 'Managed by': 'labelled', 'Own sources': 'number', Sinks: 'rest' };
const SINK_COLUMNS = { Sink: 'name', To: '', State: '', Options: 'id rest quiet', Actions: 'actions' };

/** @type {(tenant?: string) => Promise<Lane[]>} */
const readLanes = async (tenant) => (may('metrics:read') ? (await get('lanes', { tenant, limit: MAX_LANES })).entries : []);

/** @param {Query} query */
export function tenants({ cursor }) {
  /** @type {Page<TenantSummary>} */
  let page;
  /** @type {Lane[]} */
  let lanes;
  const rows = () => page.entries.map((summary) => tenantRow(summary, lanes));
  return {
    async load() {
      [page, lanes] = await Promise.all([get('tenants', { cursor }), readLanes()]);
    },
    draw: () => [
      nameForm(),
      page.entries.length ? table('Tenants', TENANT_COLUMNS, rows()) : empty('No tenants yet.'),
      page.next_cursor && link('More tenants', 'tenants', { cursor: page.next_cursor }),
    ],
  };
}

function nameForm() {
  /** @param {Event & { target: HTMLFormElement }} event */
  function onsubmit(event) {
    event.preventDefault();
    navigate(url('tenant', Object.fromEntries(new FormData(event.target))));
  }
  const input = { ...NAME_INPUT, name: 'tenant' };
  const submit = h('button', null, may('routes:write') ? 'Open or add' : 'Open');
  return h('form', { class: 'filters', onsubmit }, h('label', null, 'Tenant name', h('input', input)), submit);
}

/**
 * A tenant-limited token follows the status of one tenant at a time.
 * @param {string} name
 * @returns {Status | null}
 */
const liveStatusOf = (name) => (!caller.tenants || name === ownTenant() ? live.state : null);

/** @type {(summary: TenantSummary, lanes: Lane[]) => object} */
const tenantRow = (summary, lanes) => ({
  key: summary.tenant,
  cells: [
    link(summary.tenant, 'tenant', { tenant: summary.tenant }),
    tenantState(summary, liveStatusOf(summary.tenant), lanes, summary.sinks),
    summary.managed_by === 'api' ? 'API' : 'file',
    number(summary.sources.length),
    [summary.sinks.join(', ') || 'those of each source', summary.error && h('div', { class: 'bad error' }, prose(summary.error))],
  ],
});

/** @param {Query} query */
export function tenant({ tenant: name = '' }) {
  /** @type {Tenant} */
  let record;
  /** @type {Page<Source> | false} */
  let sources;
  /** @type {Status | null} */
  let status;
  /** @type {Lane[]} */
  let lanes;
  /** @type {Page<SourceDefinition & { source_id: string }>} */
  let ownSources;
  return {
    async load() {
      [record, sources, ownSources, status, lanes] = await Promise.all([
        readTenant(name),
        may('sources:read') && get('sources', { tenant: name }),
        may('sources:read') ? get(`tenants/${encodeURIComponent(name)}/sources`) : { entries: [] },
        may('metrics:read') ? get('sinks', { tenant: name }) : null,
        readLanes(name),
      ]);
    },
    draw() {
      if (record.removed) return removedTenant(record, status);

      // The tenant's status omits the configured sinks. The list of tenants has them from the same place.
      const configured = (record.sinks ?? []).map((entry) => fullName(entry, `${name}:`));
      const isConfigured = (/** @type {Sink} */ sink) => configured.includes(sink.name) && !sink.name.includes(':');
      const states = [...(status?.sinks ?? []), ...(liveStatusOf(name)?.sinks.filter(isConfigured) ?? [])];
      const rows = [...tenantSinkRows(record, states), ...ownSources.entries.flatMap((source) => sourceSinkRows(source, states))];
      const noSinks = record.isNew
        ? 'This tenant does not exist. Adding a sink creates it.'
        : 'This tenant uses the sinks of each source.';
      return [
        h('h2', null, `Tenant ${name}`),
        h(
          'div',
          { class: 'buttons' },
          isEditable(record) && button('Add a sink', () => editSink(record)),
          addSourceButton(name),
          !record.isNew && [
            may('routes:write') && pauseButton(record),
            h('span', null, tenantState(record, status && { ...status, sinks: states }, lanes, configured)),
            mayOpen('hooks') && link('Show its hooks', 'hooks', { tenant: name }),
          ],
        ),
        record.error && h('p', { class: 'bad error' }, prose(record.error)),
        status && problemList(status, name),
        h('h2', null, 'Sinks'),
        !record.sinks && empty(noSinks),
        rows.length > 0 && table('Sinks of the tenant', SINK_COLUMNS, rows),
        hasSinksInFile(record) && empty('To change these sinks, edit the configuration file and reload it.'),
        sources && !record.isNew && [h('h2', null, 'Sources'), sourceList(sources, { tenant: name })],
      ];
    },
  };
}

/**
 * A name that is taken. Its error says how to use it again.
 * @param {Tenant} record
 * @param {Status | null} status
 */
const removedTenant = (record, status) => [
  h('h2', null, `Tenant ${record.tenant}`),
  h(
    'div',
    { class: 'buttons' },
    record.paused && may('routes:write') && pauseButton(record),
    mayOpen('hooks') && link('Show its hooks', 'hooks', { tenant: record.tenant }),
  ),
  h('p', { class: 'bad error' }, prose(record.error)),
  status && problemList(status, record.tenant),
];

/**
 * Why the tenant's hooks do not arrive, with the sink, its error and the next step.
 * @param {Status} status
 * @param {string} name
 */
function problemList(status, name) {
  const items = problemNotices(status, name).map(({ key, level, say, todo }) =>
    h('p', { 'data-key': key }, badge(level, prose(say)), ' ', todo),
  );
  return items.length > 0 && h('section', { 'aria-label': 'Problems of the tenant' }, h('h2', null, 'Problems'), items);
}

/** @param {Tenant} record */
const hasSinksInFile = (record) => record.managed_by === 'file' && record.sinks !== null;

/** @param {Tenant} record */
const isEditable = (record) => may('routes:write') && !hasSinksInFile(record);

/**
 * The name of a sink in the status.
 * @param {SinkEntry} entry
 * @param {string} prefix That of its owner's sinks.
 */
function fullName(entry, prefix) {
  const { name = 'unnamed', kind } = definitionOf(entry);
  return kind === 'configured' ? name : prefix + name;
}

/** @type {(record: Tenant, states: Sink[]) => object[]} */
const tenantSinkRows = (record, states) =>
  (record.sinks ?? []).map((entry, index) => {
    const name = fullName(entry, '');
    const actions = isEditable(record) && [
      button('Edit or swap …', () => editSink(record, index), `Edit or swap ${name}`),
      button('Remove', () => removeSink(record, index), `Remove ${name}`),
    ];
    return { cells: [name, ...sinkCells(entry, `${record.tenant}:`, states), actions] };
  });

/** @type {(source: SourceDefinition & { source_id: string }, states: Sink[]) => object[]} */
const sourceSinkRows = ({ source_id: id, sinks }, states) =>
  (sinks ?? []).map((entry, index) => {
    const name = fullName(entry, `${id}.`);
    const edit = mayEditSources() && button('Edit or swap …', () => editSource(id, index), `Edit or swap ${name}`);
    const owner = h('small', null, `Only for the source ${id.split('.')[1]}`);
    return { cells: [[h('div', null, fullName(entry, '')), owner], ...sinkCells(entry, `${id}.`, states), edit] };
  });

/**
 * @param {SinkEntry} entry
 * @param {string} prefix
 * @param {Sink[]} states
 */
function sinkCells(entry, prefix, states) {
  const { kind, ...options } = definitionOf(entry);
  delete options.name;
  const state = states.find(({ name }) => name === fullName(entry, prefix));
  const settings = Object.entries(options).map(([key, value]) => `${key} = ${isRedacted(value) ? '(hidden)' : JSON.stringify(value)}`);
  return [state ? destination(state) : kind, state ? badge(state.state) : '–', settings.join(', ')];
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

// @ts-check
// The activity of the last hour, day or three days, with its outages.

/** @import { Outage, Query, Series, Sink } from './types.js' */

import { ownTenant } from './access.js';
import { get, now, sinkNames } from './api.js';
import { charts, outageFilter } from './chart.js';
import { filters } from './filters.js';
import { duration, empty, h, link, table, time, url } from './parts.js';

const PERIODS = { '1h': '1 hour', '24h': '24 hours', '3d': '3 days' };
const COLUMNS = {
  Sink: 'name',
  Tenant: '',
  State: '',
  From: '',
  Duration: 'number',
  'First error': 'rest',
  Hooks: 'actions',
};

/** @param {Query} query */
export function activity(query) {
  const { period = '24h', sink, tenant = ownTenant() } = query;
  /** @type {Series | undefined} */
  let series;
  /** @type {Outage[]} */
  let outages;
  /** @type {string[] | undefined} */
  let names;
  return {
    async load() {
      // The totals cover all tenants, and so do the counts of a shared sink.
      if (tenant) names = (await get('sinks', { tenant })).sinks.map((/** @type {Sink} */ { name }) => name);
      if (!names || (sink && names.includes(sink))) series = await get('series', { period, sink, tenant });
      outages = series?.outages ?? (await get('outages', { since: period, sink, tenant })).entries;
    },
    draw() {
      const periods = Object.entries(PERIODS).map(([key, label]) =>
        h('a', { href: url('activity', { sink, tenant, period: key }), 'aria-current': key === period }, label),
      );
      const bar = filters('activity', query, { tenant: ['Tenant'], sink: ['Sink', names ?? sinkNames()] });
      const hint = names?.length
        ? "Select one of the tenant's own sinks to see its charts."
        : `The tenant ${tenant} has no sink of its own, and therefore no charts.`;
      const rows = outages.map((outage) => row(outage, tenant));
      return [
        h('div', { class: 'toolbar' }, h('div', { class: 'tabs' }, periods), bar),
        series ? h('div', null, charts(series, { sink, tenant })) : empty(hint),
        h('h2', null, 'Outages'),
        rows.length ? table('Outages, latest first', COLUMNS, rows) : empty('None in this period.'),
      ];
    },
  };
}

/**
 * @param {Outage} outage
 * @param {string} [tenant]
 */
function row(outage, tenant) {
  const state = outage.throttled ? 'throttled' : 'down';
  return {
    key: `${outage.sink} ${outage.tenant_id} ${outage.started_at}`,
    cells: [
      outage.sink,
      outage.tenant_id ?? 'all',
      [h('i', { class: `dot ${state}` }), outage.ended_at ? `was ${state}` : `still ${state}`],
      time(outage.started_at),
      duration((outage.ended_at ?? now()) - outage.started_at),
      [outage.code ?? '–', outage.status && ` (HTTP ${outage.status})`],
      link('Affected hooks', 'hooks', outageFilter(outage, tenant)),
    ],
  };
}

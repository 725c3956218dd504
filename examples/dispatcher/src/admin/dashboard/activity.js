// @ts-check
// The activity of the last hour, day or three days, with its outages.

/** @import { Outage, Query, Series } from './types.js' */

import { caller } from './access.js';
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
  const { period = '24h', sink } = query;
  /** @type {Series | undefined} */
  let series;
  /** @type {Outage[]} */
  let outages;
  return {
    async load() {
      // The totals cover all tenants, so a tenant-limited token cannot read them.
      if (sink || !caller.tenants) series = await get('series', { period, sink });
      outages = series?.outages ?? (await get('outages', { since: period })).entries;
    },
    draw() {
      const periods = Object.entries(PERIODS).map(([key, label]) =>
        h('a', { href: url('activity', { sink, period: key }), 'aria-current': key === period }, label),
      );
      const bar = filters('activity', query, { sink: ['Sink', sinkNames()] });
      return [
        h('div', { class: 'toolbar' }, h('div', { class: 'tabs' }, periods), bar),
        series ? h('div', null, charts(series, { sink })) : empty('Select a sink to see its charts.'),
        h('h2', null, 'Outages'),
        outages.length ? table('Outages, latest first', COLUMNS, outages.map(row)) : empty('None in this period.'),
      ];
    },
  };
}

/** @param {Outage} outage */
function row(outage) {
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
      link('Affected hooks', 'hooks', outageFilter(outage)),
    ],
  };
}

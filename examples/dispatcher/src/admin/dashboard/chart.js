// @ts-check
// Bar charts of the stored activity. Bars and outages link to their hooks.

/** @import { Measure, Outage, Query, Series } from './types.js' */

import { mayOpen } from './access.js';
import { now } from './api.js';
import { duration, h, number, sum, time, url } from './parts.js';

/** @type {Record<Measure, string>} */
const LABELS = {
  accepted: 'accepted',
  rejected: 'rejected',
  delivered: 'delivered',
  failed: 'failed attempts',
  dead: 'dead-lettered',
};

/** The hooks that opened a circuit breaker arrived before it opened. */
const OUTAGE_LEAD_MS = 60_000;
/** An outage is drawn to scale. An invisible target of this share of the width keeps it clickable. */
const MIN_TARGET_WIDTH = 0.025;
/** A rectangle without width would not even get its outline. */
const MIN_DRAWN_WIDTH = 0.0001;
const MAX_MARKED_OUTAGES = 100;
/** The share of the height for bars. Outage markers are above them. */
const BAR_AREA = 0.8;

/** @param {number} share */
const percent = (share) => `${(share * 100).toFixed(3)}%`;

/** @type {(view: string, query: object) => string | false} */
const target = (view, query) => mayOpen(view) && url(view, query);

/** @param {Series} series */
const spanOf = (series) => series.step_ms * series.delivered.length;

/**
 * The filter for the hooks that an outage affected.
 * @param {Outage} outage
 * @param {string} [tenant] The selected tenant.
 */
export const outageFilter = (outage, tenant) => ({
  sink: outage.sink,
  tenant: outage.tenant_id ?? tenant,
  since: outage.started_at - OUTAGE_LEAD_MS,
  until: outage.ended_at,
});

/**
 * @param {Series} series
 * @param {Query} [filter] The sink and the tenant that the series is limited to.
 */
export const charts = (series, filter = {}) => [
  !filter.sink && chart(series, ['accepted', 'rejected'], filter),
  chart(series, ['delivered', 'failed'], filter, series.outages.slice(0, MAX_MARKED_OUTAGES)),
  chart(series, ['dead'], filter),
];

/**
 * @param {Series} series
 * @param {Measure[]} measures Stacked from the bottom.
 * @param {Query} filter
 * @param {Outage[]} outages
 */
function chart(series, measures, filter, outages = []) {
  const totals = series.delivered.map((_, index) => sum(measures.map((measure) => series[measure][index])));
  const peak = Math.max(...totals);
  const view = measures.includes('dead') ? 'dead' : 'hooks';

  /** @param {number} index */
  function bar(index) {
    const since = series.start + index * series.step_ms;
    const column = { x: percent(index / totals.length), width: percent(0.8 / totals.length) };
    const present = measures.filter((measure) => series[measure][index] > 0);
    const values = present.map((measure) => `${number(series[measure][index])} ${LABELS[measure]}`);
    const range = { ...filter, since, until: since + series.step_ms - 1 };
    const isRejected = present.every((measure) => measure === 'rejected');
    const note = measures.includes('delivered') && '. Lists the hooks received then.';
    let top = 1;
    const segments = present.map((measure) => {
      const height = Math.max(0.02, (series[measure][index] / peak) * BAR_AREA);
      top -= height;
      return h('svg:rect', { ...column, class: measure, y: percent(top), height: percent(height) });
    });
    return h(
      'svg:a',
      { href: isRejected ? target('rejected', { since }) : target(view, range), tabindex: -1 },
      h('svg:title', null, `${time(since).textContent}: ${values.join(', ')}`, note),
      h('svg:rect', { ...column, class: 'column', height: '100%' }),
      segments,
    );
  }

  const legend = measures.map((measure) => {
    const total = h('b', null, number(sum(series[measure])));
    return h('span', null, h('i', { class: `swatch ${measure}` }), total, ` ${LABELS[measure]}`);
  });
  const bars = totals.map((total, index) => total > 0 && bar(index));
  const markers = outages.map((outage) => marker(outage, series, filter.tenant));
  return h(
    'figure',
    null,
    h('figcaption', null, legend, peak > 0 && h('small', null, `peak ${number(peak)} in ${duration(series.step_ms)}`)),
    h('svg', { class: 'chart' }, h('svg:g', null, bars), h('svg:g', null, markers)),
    axis(series),
  );
}

/**
 * The table of outages has the same links for the keyboard.
 * @param {Outage} outage
 * @param {Series} series
 * @param {string} [tenant]
 */
function marker(outage, series, tenant) {
  const end = outage.ended_at ?? now();
  const from = Math.max(0, (outage.started_at - series.start) / spanOf(series));
  const width = Math.max(MIN_DRAWN_WIDTH, (end - series.start) / spanOf(series) - from);
  const box = { x: percent(Math.min(from, 1 - width)), width: percent(width) };
  const margin = Math.max(0, MIN_TARGET_WIDTH - width) / 2;
  const hitBox = { x: percent(from - margin), width: percent(width + 2 * margin) };
  const state = outage.throttled ? 'throttled' : 'down';
  const when = `from ${time(outage.started_at).textContent} for ${duration(end - outage.started_at)}`;
  return h(
    'svg:a',
    { class: `outage ${state}`, href: target('hooks', outageFilter(outage, tenant)), tabindex: -1 },
    h('svg:title', null, `${outage.sink} ${state} ${when}`),
    h('svg:rect', { ...hitBox, class: 'target', height: '100%' }),
    h('svg:rect', { ...box, class: 'band', height: '100%' }),
    h('svg:rect', { ...box, class: 'cap', height: 6 }),
  );
}

/** @param {Series} series */
function axis(series) {
  const weekday = series.step_ms > 60_000 ? 'short' : undefined;
  const { format } = new Intl.DateTimeFormat('en-GB', { weekday, hour: '2-digit', minute: '2-digit' });
  const ticks = [0, 0.25, 0.5, 0.75].map((share) => h('span', null, format(series.start + share * spanOf(series))));
  return h('div', { class: 'axis' }, ticks);
}

// @ts-check
// Starts replays.

/** @import { Query } from './types.js' */

import { mayOpen } from './access.js';
import { request, send } from './api.js';
import { formValues } from './filters.js';
import { ask, count, duration, h, navigate, url } from './parts.js';
import { select, selected } from './selection.js';
import { timeInput } from './times.js';

/** The server stops counting after a few seconds, so a larger total may be a lower bound. */
const MAX_EXACT_TOTAL = 10_000;
const RATE = { name: 'rate', type: 'number', min: 1, max: 100_000, value: 500, required: true };

export const rateField = () => h('label', null, 'Hooks per second', h('input', RATE));

/**
 * Converts the strings of a URL or a form to a request body.
 * @param {Query} values
 */
function replayBody(values) {
  const given = Object.entries(values).filter(([, value]) => value);
  const numeric = ['since', 'until', 'rate'];
  return Object.fromEntries(given.map(([name, value]) => [name, (numeric.includes(name) && Number(value)) || value]));
}

/** @type {(values: Query) => Promise<number>} */
export const countReplay = async (values) => (await send('POST', 'replays/preview', { body: replayBody(values) })).total;

/** @param {Query} values */
export async function startReplay(values) {
  await request('POST', 'replays', { body: replayBody(values) });
  if (mayOpen('replays')) navigate(url('replays', { tenant: values.tenant }));
}

/**
 * Names the minute or second that ends at this time. If a tenant was deleted during it, the server
 * then selects that tenant, and not a later one with its name.
 * @param {string} [until]
 */
function withUnit(until) {
  const text = new Date(Number(until)).toJSON();
  return text?.endsWith('.999Z') ? text.replace(/(:59)?\.999Z$/, 'Z') : until;
}

/**
 * Counts the hooks of a time range, and replays them after confirmation.
 * @param {Query} filter The initial values.
 */
export function replayHooks(filter) {
  const kinds = ['delivered', 'filtered'].map((kind) => h('option', { selected: kind === filter.state }, kind));
  const since = timeInput('since', filter.since);
  since.required = true;
  const labels = { source_id: 'Source', tenant: 'Tenant', sink: 'Sink', event_type: 'Event type' };
  const kind = h('select', { name: 'kind' }, kinds);
  const inputs = Object.entries(labels).map(([name, label]) =>
    h('label', null, label, h('input', { name, value: filter[name], placeholder: 'all' })),
  );
  const to = h('input', { name: 'to', placeholder: filter.deleted ? '' : 'as routed', required: Boolean(filter.deleted) });
  // A target takes hooks of any history. The form omits disabled controls.
  to.addEventListener('input', () => {
    kind.disabled = to.form.elements.sink.disabled = to.value.trim() !== '';
  });
  const fields = [
    h('label', null, 'Hooks that were', kind),
    rateField(),
    h('label', null, 'Since', since),
    h('label', null, 'Until', timeInput('until', filter.until)),
    inputs,
    h('label', null, 'Target sink', to),
  ];
  ask({
    title: 'Replay a time range',
    text:
      'Delivered hooks are sent again as duplicates. Filtered hooks are routed with the current filters. ' +
      'A target sink receives all hooks that its filter selects, whatever became of them before.',
    fields: h('div', { class: 'pairs' }, fields),
    go: 'Count',
    async preview(form) {
      /** @type {Query} */
      const values = { ...formValues(form), deleted: filter.deleted };
      const request = { ...values, until: values.to ? withUnit(values.until) : values.until };
      const total = await countReplay(request);
      if (!total) throw new Error(values.to ? 'No hook matches.' : `No ${values.kind} hook matches.`);
      const bound = total < MAX_EXACT_TOTAL ? '' : 'at least ';
      const what = bound + count(total, values.kind === 'delivered' ? 'message' : 'hook');
      const takes = duration((total / Number(values.rate)) * 1000);
      const selection = select(values, ...Object.keys(labels), 'deleted', 'since', 'until');
      return {
        text: [`Replaying ${what}${values.to ? ` to ${values.to}` : ''} takes about ${takes}. `, selected(selection)],
        go: `Replay ${what}`,
        run: () => startReplay(request),
      };
    },
  });
}

// @ts-check
// The filter bar of a view, and its time fields.

/** @import { Query } from './types.js' */

import { caller } from './access.js';
import { now } from './api.js';
import { h, url } from './parts.js';

/** @type {Record<string, number>} */
const UNITS = { s: 1000, m: 60_000, min: 60_000, h: 3_600_000, d: 86_400_000 };
/** @type {Record<string, string>} */
const STATE_LABELS = { waiting: 'pending' };
const TIME_HELP = 'Enter a local time such as 22:00, 2026-03-01 or 2026-03-01 22:00, or an age such as 12h.';

/** @param {number} ms */
function localTime(ms) {
  const shifted = new Date(ms - new Date(ms).getTimezoneOffset() * UNITS.min);
  return shifted.toJSON()?.slice(0, 19).replace('T', ' ') ?? '';
}

/**
 * Returns Unix milliseconds, or NaN. A time without a date is its latest occurrence.
 * @param {string} text
 * @param {boolean} isEnd Whether a date without a time means the end of that day.
 */
function parseTime(text, isEnd) {
  const age = text.match(/^(\d{1,4}) ?(s|m|min|h|d)$/);
  if (age) return now() - Number(age[1]) * UNITS[age[2]];

  const [, day, clock] = text.match(/^(\d{4}-\d\d-\d\d)?[ T]?(\d?\d:\d\d(?::\d\d)?)?$/) ?? [];
  if (!day && !clock) return NaN;
  const date = day ?? localTime(now()).slice(0, 10);
  const time = clock?.replace(/^\d:/, '0$&') ?? (isEnd ? '23:59:59.999' : '00:00');
  const parsed = new Date(`${date}T${time}`);
  // Date turns 30 February into a day of March.
  if (!localTime(parsed.getTime()).startsWith(date)) return NaN;
  if (!day && parsed.getTime() > now()) parsed.setDate(parsed.getDate() - 1);
  return parsed.getTime();
}

/**
 * @param {string} name `since` or `until`.
 * @param {string} [value]
 */
export function timeInput(name, value = '') {
  return h('input', {
    name,
    class: 'time',
    value: /^\d+$/.test(value) ? localTime(Number(value)) : value,
    'data-exact': value,
    placeholder: name === 'since' ? '12h, 22:00 or a date' : 'now',
    title: TIME_HELP,
    autocomplete: 'off',
    /** @param {{ target: HTMLInputElement }} event */
    oninput({ target }) {
      const text = target.value.trim();
      target.setCustomValidity(text && Number.isNaN(parseTime(text, false)) ? TIME_HELP : '');
    },
  });
}

/**
 * The values of a valid form. A time that was not edited keeps its milliseconds.
 * @param {HTMLFormElement} form
 * @returns {Query}
 */
export function formValues(form) {
  const values = Object.fromEntries([...new FormData(form)].map(([name, value]) => [name, String(value).trim()]));
  for (const { name, value, defaultValue, dataset } of form.querySelectorAll('input')) {
    if (dataset.exact === undefined || !values[name]) continue;
    values[name] = value === defaultValue ? dataset.exact : String(parseTime(values[name], name === 'until'));
  }
  return values;
}

/**
 * @param {string} name
 * @param {string} value
 * @param {string[]} [choices]
 */
function control(name, value, choices) {
  if (name === 'since' || name === 'until') return timeInput(name, value);
  if (!choices) return h('input', { name, value, placeholder: 'all' });
  const options = [...new Set(['', ...choices, value])].map((choice) =>
    h('option', { value: choice, selected: choice === value }, (name === 'state' && STATE_LABELS[choice]) || choice || 'all'),
  );
  return h('select', { name, value }, options);
}

/**
 * One control per filter. A change reopens the view with the filter in its URL.
 * @param {string} view
 * @param {Query} query
 * @param {Record<string, [label: string, choices?: string[]]>} fields
 */
export function filters(view, query, fields) {
  /** @param {Event & { currentTarget: HTMLFormElement }} event */
  function apply(event) {
    event.preventDefault();
    const form = event.currentTarget;
    if (form.reportValidity()) location.hash = url(view, { ...query, cursor: null, ...formValues(form) });
  }
  const controls = Object.entries(fields)
    .filter(([name]) => name !== 'tenant' || !caller.tenants)
    .map(([name, [label, choices]]) => h('label', null, label, control(name, query[name] ?? '', choices)));
  const submit = h('button', { class: 'hidden', tabindex: -1 }, 'Filter');
  return h('form', { class: 'filters', 'data-key': 'filters', onchange: apply, onsubmit: apply }, controls, submit);
}

// @ts-check
// The fields Since and Until, which read local times as a person means them.

import { now } from './api.js';
import { h } from './parts.js';

/** @type {Record<string, number>} */
const UNITS = { s: 1000, m: 60_000, min: 60_000, h: 3_600_000, d: 86_400_000 };
const HALF_DAY = 12 * UNITS.h;
const HELP = 'Enter a local time such as 22:00, 2026-03-01 or 2026-03-01 22:00, or an age such as 12h.';
const REVERSED = 'This range ends before it begins. Enter a later Until, or an earlier Since.';
const [FIRST_OF_DAY, LAST_OF_DAY] = ['00:00:00.000', '23:59:59.999'];

/** @param {number} ms */
function localTime(ms) {
  const shifted = new Date(ms - new Date(ms).getTimezoneOffset() * UNITS.min);
  return shifted.toJSON()?.slice(0, 19).replace('T', ' ') ?? '';
}

/**
 * Returns Unix milliseconds, or NaN. A start without a date is its latest occurrence. An end without a
 * date follows `since` or, without that, is its nearest occurrence.
 * @param {string} text
 * @param {boolean} isEnd Whether it means the end of the day, minute or second that was typed.
 * @param {number} [since]
 */
function parseTime(text, isEnd, since) {
  const age = text.match(/^(\d{1,4}) ?(s|m|min|h|d)$/);
  if (age) return now() - Number(age[1]) * UNITS[age[2]];

  const [, day, typed = ''] = text.match(/^(\d{4}-\d\d-\d\d)?[ T]?(\d?\d:\d\d(?::\d\d)?)?$/) ?? [];
  if (!day && !typed) return NaN;
  const date = day ?? localTime(since || now()).slice(0, 10);
  const clock = typed.replace(/^\d:/, '0$&');
  const parsed = new Date(`${date}T${clock}${(isEnd ? LAST_OF_DAY : FIRST_OF_DAY).slice(clock.length)}`);
  // Date turns 30 February into a day of March.
  if (!localTime(parsed.getTime()).startsWith(date)) return NaN;
  if (day) return parsed.getTime();

  const [before, same, after] = [-1, 0, 1].map((days) => new Date(parsed).setDate(parsed.getDate() + days));
  const latest = now() + (isEnd ? HALF_DAY : 0);
  if (since) return same < since && after <= latest ? after : same;
  return [after, same].find((at) => at <= latest) ?? before;
}

/**
 * A time that was not edited keeps its value from the URL, with the milliseconds.
 * @param {HTMLInputElement} input
 * @param {number} [since]
 */
function read({ name, value, defaultValue, dataset }, since) {
  if (value === defaultValue) return dataset.exact;
  return value.trim() && String(parseTime(value.trim(), name === 'until', since));
}

/**
 * The values of a form's time fields, for a URL or a request.
 * @param {HTMLFormElement} form
 */
export function readRange({ since: first, until: last }) {
  const since = first && read(first);
  // Only an age has milliseconds, and it says nothing about the day of the end.
  const start = since && Number(since) % UNITS.s === 0 ? Number(since) : undefined;
  return { since, until: last && read(last, start) };
}

/** @param {HTMLFormElement} form */
function validate(form) {
  const { since, until } = readRange(form);
  const isReversed = since && until && Number(until) < Number(since);
  form.since.setCustomValidity(since === 'NaN' ? HELP : '');
  form.until?.setCustomValidity(until === 'NaN' ? HELP : isReversed ? REVERSED : '');
}

/**
 * @param {string} name `since` or `until`.
 * @param {string} [value]
 */
export const timeInput = (name, value = '') =>
  h('input', {
    name,
    class: 'time',
    value: /^\d+$/.test(value) ? localTime(Number(value)) : value,
    'data-exact': value,
    placeholder: name === 'since' ? '12h, 22:00 or a date' : 'now',
    title: HELP,
    autocomplete: 'off',
    oninput: (/** @type {{ target: { form: HTMLFormElement } }} */ { target }) => validate(target.form),
  });

// @ts-check
// The filter bar of a view.

/** @import { Query } from './types.js' */

import { caller } from './access.js';
import { h, navigate, url } from './parts.js';
import { readRange, timeInput } from './times.js';

/** @type {Record<string, Record<string, string>>} */
const CHOICE_LABELS = { state: { waiting: 'pending' }, deleted: { '': 'current', true: 'deleted' } };

/** @type {[label: string, choices: string[]]} The field `deleted`, which chooses among the tenants that have had one name. */
export const HOLDER = ['Holder of the name', ['true']];

/**
 * The values of a valid form.
 * @param {HTMLFormElement} form
 * @returns {Query}
 */
export function formValues(form) {
  const range = readRange(form);
  const entries = [...new FormData(form)];
  return Object.fromEntries(entries.map(([name, value]) => [name, Reflect.get(range, name) ?? String(value).trim()]));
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
    h('option', { value: choice, selected: choice === value }, CHOICE_LABELS[name]?.[choice] || choice || 'all'),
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
  /** @param {{ currentTarget: HTMLFormElement }} event */
  function onchange({ currentTarget: form }) {
    if (!form.reportValidity()) return;
    const values = formValues(form);
    const deleted = values.tenant === query.tenant ? values.deleted : null;
    navigate(url(view, { ...query, cursor: null, ...values, deleted }));
  }
  // Enter also causes a change. A second reading of an age would differ, and add to the history.
  const onsubmit = (/** @type {Event} */ event) => event.preventDefault();
  const controls = Object.entries(fields)
    .filter(([name]) => name !== 'tenant' || !caller.tenants)
    .filter(([name]) => name !== 'deleted' || (query.tenant && !caller.tenants))
    .map(([name, [label, choices]]) => h('label', null, label, control(name, query[name] ?? '', choices)));
  const submit = h('button', { class: 'hidden', tabindex: -1 }, 'Filter');
  return h('form', { class: 'filters', 'data-key': 'filters', onchange, onsubmit }, controls, submit);
}

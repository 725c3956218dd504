// @ts-check
// The selection of a view: the filters in its URL, from which its lists, links and actions derive.

/** @import { Query } from './types.js' */

import { ownTenant } from './access.js';
import { h, time } from './parts.js';

/** @type {Record<string, string>} */
const LABELS = { source_id: 'source', code: 'error', event_type: 'event type', error_class: 'error class' };

/**
 * The filters of the URL that a view supports. Its actions must not get any other parameter.
 * @param {Query} query
 * @param {string[]} names
 * @returns {Query}
 */
export const select = (query, ...names) => Object.fromEntries(names.map((name) => [name, query[name]]));

/**
 * `tenant acme, sink main, until 12:03:11`. It always says whose hooks are selected.
 * @param {Record<string, unknown>} selection
 */
export function describe({ tenant = ownTenant(), deleted, ...others }) {
  const filters = Object.entries(others).filter(([, value]) => value);
  const words = filters.map(([name, value]) => {
    const isTime = (name === 'since' || name === 'until') && Number(value);
    return [', ', LABELS[name] ?? name, ' ', isTime ? time(Number(value)) : String(value)];
  });
  return [tenant ? `${deleted ? 'deleted ' : ''}tenant ${tenant}` : others.id ? 'one entry' : 'all tenants', words];
}

/**
 * The line with which every confirmation of a selection begins.
 * @param {Record<string, unknown>} selection
 */
export const selected = (selection) => h('span', null, 'Selected: ', h('b', null, describe(selection)), '.');

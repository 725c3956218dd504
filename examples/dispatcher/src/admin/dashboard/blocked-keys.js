// @ts-check
// Ordering keys that a failing hook blocks, and the action that unblocks one.

/** @import { BlockedKey } from './types.js' */

import { may } from './access.js';
import { get, request, sinkNames } from './api.js';
import { filters } from './filters.js';
import { ask, button, empty, link, number, sentence, table, time } from './parts.js';

const COLUMNS = {
  Sink: 'name',
  Tenant: '',
  Key: 'text',
  'Blocking hook': 'id',
  Since: '',
  Attempts: 'number',
  Pending: 'number',
  'Last error': 'rest quiet',
  Actions: 'actions',
};

/** @param {Record<string, string>} query */
export function blockedKeys(query) {
  /** @type {BlockedKey[]} */
  let entries;
  return {
    async load() {
      ({ entries } = await get('blocked-keys', query));
    },
    draw: () => [
      filters('blocked', query, { tenant: ['Tenant'], sink: ['Sink', sinkNames()] }),
      entries.length ? table('Blocked keys, oldest first', COLUMNS, entries.map(row)) : empty('No key is blocked.'),
    ],
  };
}

/** @param {BlockedKey} entry */
const row = (entry) => ({
  key: `${entry.sink} ${entry.hook}`,
  cells: [
    entry.sink,
    entry.tenant_id ?? '–',
    entry.key,
    link(entry.hook, 'hook', { id: entry.hook }),
    time(entry.since),
    number(entry.attempts),
    number(entry.waiting),
    sentence(entry.reason),
    abandon(entry.hook, entry.sink),
  ],
});

/**
 * A button that dead-letters a pending delivery, after confirmation.
 * @param {string} id
 * @param {string} sink
 */
export function abandon(id, sink) {
  const dialog = {
    title: `Abandon the delivery to ${sink}`,
    text: `The hook ${id} becomes a dead letter, which you can replay. Later hooks with the same ordering key proceed without it. If an attempt is in flight, this waits until it ends.`,
    go: 'Abandon 1 hook',
    danger: true,
    async run() {
      const result = await (await request('POST', 'dlq', { body: { id, sink } })).json();
      if (result.in_flight) throw new Error('Its attempt is still in flight. Try again.');
    },
  };
  return may('dlq:write') && button('Abandon', () => ask(dialog), dialog.title);
}

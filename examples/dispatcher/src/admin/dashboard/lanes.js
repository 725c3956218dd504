// @ts-check
// The state and last error of each tenant at each sink.

/** @import { Lane } from './types.js' */

import { get, now, sinkNames } from './api.js';
import { filters } from './filters.js';
import { count, duration, empty, errorCode, h, link, sentence, table } from './parts.js';

const LIMIT = 500;
const COLUMNS = {
  Tenant: 'name',
  Sink: '',
  State: 'state',
  Oldest: 'number',
  'Next probe': 'number',
  'Last error': 'rest quiet',
};

/** @param {Record<string, string>} query */
export function lanes(query) {
  /** @type {{ total: number, entries: Lane[] }} */
  let found;
  return {
    async load() {
      found = await get('lanes', { ...query, limit: LIMIT });
    },
    draw: () => [
      filters('lanes', query, { tenant: ['Tenant'], sink: ['Sink', sinkNames()] }),
      found.total ? laneTable(found.entries) : empty('No hooks are pending.'),
      found.total > LIMIT && h('p', null, `Showing ${LIMIT} of ${count(found.total, 'row')}. Use the filters.`),
    ],
  };
}

/** @param {Lane[]} entries */
export const laneTable = (entries) => table('Tenants with pending hooks, the most urgent first', COLUMNS, entries.map(row));

/** @param {Lane} lane */
function row({ sink, tenant_id: tenant, state, lagging, oldest_due_ms: oldest, next_try_at: probe, last_error: error }) {
  const is = lagging ? 'lagging' : state;
  return {
    key: `${sink} ${tenant}`,
    is,
    cells: [
      [h('i', { class: `dot ${is}` }), link(tenant, 'hooks', { sink, tenant, state: 'waiting' })],
      sink,
      is,
      oldest ? duration(oldest) : '–',
      probe && probe > now() ? `in ${duration(probe - now())}` : '–',
      error ? [errorCode(error), ' ', sentence(error.reason)] : '–',
    ],
  };
}

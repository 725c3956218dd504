// @ts-check
// The list of hooks, and the search by id, event id or body text.

/** @import { Frame, Hook, HookPage, Query } from './types.js' */

import { may, mayOpen } from './access.js';
import { get, sinkNames } from './api.js';
import { HOLDER, filters } from './filters.js';
import { deliveryState } from './hook.js';
import { button, count, empty, h, link, size, table, time } from './parts.js';
import { replayHooks } from './replay-dialog.js';
import { select } from './selection.js';

const PAGE = 50;
/** The server bounds each request. After this many, the user decides whether to continue. */
const MAX_REQUESTS = 10;
/** A list that examined more hooks is too expensive to refresh. */
const MAX_REFRESHED = 2000;

const COLUMNS = {
  Received: '',
  Hook: 'id',
  Source: '',
  Tenant: '',
  'Event type': 'text',
  'Event id': 'text',
  Size: 'number',
  Deliveries: 'rest',
};

/**
 * @param {Query} query
 * @param {Frame} frame
 */
export function hooks(query, { redraw, signal }) {
  const { q, within, whole, ...filter } = query;
  let inBodies = Boolean(q) && within === 'bodies';
  let isScanning = false;
  /** @type {HookPage} */
  let found;

  /** @type {(cursor: string | null | undefined, limit: number, isByText?: boolean) => Promise<HookPage>} */
  const fetchPage = (cursor, limit, isByText = inBodies) =>
    get('hooks', { ...filter, ...(isByText ? { text: q, whole } : { search: q }), cursor, limit });

  async function fillPage() {
    isScanning = true;
    try {
      for (let requests = 1; requests < MAX_REQUESTS; requests++) {
        if (signal.aborted || !found.next_cursor || found.entries.length >= PAGE) break;
        const page = await fetchPage(found.next_cursor, PAGE - found.entries.length);
        page.entries.unshift(...found.entries);
        page.scan.examined += found.scan.examined;
        page.scan.reached_at ??= found.scan.reached_at;
        found = page;
        redraw();
      }
    } finally {
      isScanning = false;
      redraw();
    }
  }

  function progress() {
    const { entries, scan, next_cursor: hasMore } = found;
    const matches = entries.length ? `Found ${count(entries.length, 'hook')}` : 'Found no hook';
    if (q && !inBodies) {
      const bodies = link('Search the bodies too', 'hooks', { ...query, cursor: null, within: 'bodies' });
      return [`${matches} with the id or event id “${q}”. `, bodies];
    }
    if (!q && !hasMore) return `${matches}.`;
    if (!q && entries.length >= PAGE) return `Showing ${PAGE} hooks, newest first.`;
    const rest = hasMore ? 'Older hooks were not searched.' : 'The search is complete. Quarantined requests are not searched.';
    return [
      q ? `${matches} with “${q}” ${whole ? 'as a whole value ' : ''}in the body. ` : `${matches}. `,
      `Examined ${count(scan.examined, 'hook')}`,
      scan.reached_at && [', back to ', time(scan.reached_at)],
      `. ${isScanning ? 'Searching …' : rest} `,
      entries.some(isPartial) && link('Only whole values', 'hooks', { ...query, within: 'bodies', whole: 'true' }),
      whole && link('Partial matches too', 'hooks', { ...query, whole: null }),
    ];
  }

  return {
    async load() {
      if (found && (isScanning || (inBodies ? within === 'bodies' : found.scan.examined > MAX_REFRESHED))) return;
      const hasSearchedBodies = inBodies;
      let page = await fetchPage(filter.cursor, PAGE, within === 'bodies');
      inBodies = Boolean(q) && (within === 'bodies' || (!filter.cursor && !page.entries.length && !page.next_cursor));
      if (inBodies && within !== 'bodies') {
        // Only the search by id is cheap enough to repeat.
        if (hasSearchedBodies && found) return;
        page = await fetchPage(null, PAGE);
      }
      found = page;
      // Not awaited, so that matches appear as they are found.
      fillPage();
    },
    draw() {
      const { entries, next_cursor: cursor } = found;
      const replay = !q && may('replays:write') && replayAction(filter);
      const widen = q && Object.keys(filter).length > 0 && link('Search without filters', 'hooks', { q });
      const older = { ...query, cursor, within: inBodies ? 'bodies' : null };
      return [
        filters('hooks', query, {
          since: ['Since'],
          until: ['Until'],
          source_id: ['Source'],
          tenant: ['Tenant'],
          deleted: HOLDER,
          sink: ['Sink', sinkNames()],
          state: ['State', ['waiting', 'delivered', 'dead', 'discarded', 'filtered']],
          event_type: ['Event type'],
          code: ['Error'],
        }),
        h('div', { class: 'toolbar' }, h('p', { role: 'status' }, progress()), widen || replay),
        entries.length ? hookTable(entries) : !cursor && notListed(filter),
        cursor && !isScanning && link('Older hooks', 'hooks', older),
      ];
    },
  };
}

/**
 * The replay of a time range takes only delivered or filtered hooks, and cannot select by error.
 * @param {Query} filter
 */
function replayAction(filter) {
  const { state, code } = filter;
  if (state === 'dead' || (code && !state)) {
    // Dead letters are selected by the time of their failure, so the range does not carry over.
    return mayOpen('dead') && link('Replay the dead letters', 'dead', select(filter, 'tenant', 'deleted', 'source_id', 'sink', 'code'));
  }
  if (code || state === 'waiting' || state === 'discarded') return empty('A replay cannot select by this state or error.');
  return button('Replay a time range …', () => replayHooks(filter));
}

/** @param {Query} filter */
const notListed = (filter) =>
  empty(
    'Delivered hooks are deleted after store.keep. Rejected and quarantined requests are not searched. ',
    mayOpen('rejected') && link('Show rejected requests', 'rejected', select(filter, 'tenant', 'deleted', 'source_id')),
  );

/** @param {Hook} hook */
const isPartial = (hook) => hook.excerpt?.whole === false;

/** @param {Hook[]} entries */
function hookTable(entries) {
  const sorted = entries.toSorted((one, other) => Number(isPartial(one)) - Number(isPartial(other)));
  const rows = sorted.flatMap((hook) => [row(hook), ...excerptRow(hook)]);
  return table(entries.some(isPartial) ? 'Hooks, whole values first' : 'Hooks, newest first', COLUMNS, rows);
}

/** @param {Hook} hook */
function excerptRow({ id, excerpt }) {
  if (!excerpt) return [];
  const { before, text, after, whole } = excerpt;
  const note = [!whole && 'Part of a value: ', h('code', null, before, h('mark', null, text), after)];
  return [{ key: `${id} excerpt`, is: whole ? 'excerpt' : 'excerpt partial', note }];
}

/** @param {Hook} hook */
function row(hook) {
  const deliveries = hook.deliveries.map(({ sink, state, code }) =>
    h('span', { class: 'delivery' }, deliveryState(state, `${sink} `), state !== 'delivered' && code && ` (${code})`),
  );
  return {
    key: hook.id,
    cells: [
      time(hook.received_at),
      link(hook.id, 'hook', { id: hook.id }),
      [hook.source_id, hook.verification === 'failed' && h('span', { class: 'bad error' }, ' (signature failed)')],
      hook.tenant_id ?? '–',
      hook.event_type ?? '–',
      hook.dedupe_key ?? '–',
      size(hook.size),
      hook.filtered ? deliveryState('filtered') : deliveries,
    ],
  };
}

// @ts-check
// The history of one hook: its request, the sinks that were selected, and each failed attempt.

/** @import { Delivery, Failure, Frame, Hook, Lane, Query, Reroute, Status } from './types.js' */

import { may } from './access.js';
import { get, live, now, request } from './api.js';
import { abandon } from './blocked-keys.js';
import { curl, readBody, readable } from './body.js';
import { ask, button, duration, errorCode, facts, h, link, number, sentence, showCommand, size, table, time } from './parts.js';

const COLUMNS = { Sink: 'name', State: '', At: '', Attempt: 'number', Took: 'number', Result: 'rest', Actions: 'actions' };

/**
 * The states of a lane in which no attempt starts.
 * @type {Record<string, string>}
 */
const HOLDS = { paused: 'delivery is paused', down: 'the sink is down', broken: 'the sink cannot be loaded' };
const DUPLICATE = 'It has an event id, so the source treats it as a duplicate. To deliver it again, use Resend.';

const STATES = {
  delivered: { dot: 'ok delivered', label: 'delivered' },
  waiting: { dot: 'lagging', label: 'pending' },
  dead: { dot: 'down', label: 'dead letter' },
  discarded: { dot: 'paused', label: 'discarded' },
  moved: { dot: 'info', label: 'moved' },
  filtered: { dot: 'info', label: 'filtered out' },
};

/** @type {(state: keyof typeof STATES, prefix?: string) => unknown[]} */
export const deliveryState = (state, prefix) => [
  h('i', { class: `dot ${STATES[state].dot}` }),
  prefix,
  STATES[state].label,
];

/** @param {string} id */
const pathOf = (id) => `hooks/${encodeURIComponent(id)}`;

/**
 * @param {Query} query
 * @param {Frame} frame
 */
export function hook({ id = '' }, { redraw, signal }) {
  /** @type {Hook} */
  let record;
  /** @type {string | null} */
  let body = null;
  /** @type {Lane[]} */
  let lanes;

  async function toggleBody() {
    body = body === null ? readable(await readBody(pathOf(id))) : null;
    redraw();
  }

  async function download() {
    const href = URL.createObjectURL(new Blob([await readBody(pathOf(id))]));
    signal.addEventListener('abort', () => URL.revokeObjectURL(href));
    h('a', { href, download: `${id}.body` }).click();
  }

  const copyAsCurl = async () =>
    showCommand('The request of this hook', await curl(record, await readBody(pathOf(id))), record.dedupe_key && DUPLICATE);

  /**
   * Why the sink takes none of this tenant's hooks now, if it does not.
   * @param {string} sink
   */
  function holdAt(sink) {
    const status = /** @type {Status | null} */ (live.state);
    // A tenant has a lane only while it has pending hooks.
    const known = lanes.find((lane) => lane.sink === sink) ?? status?.sinks.find(({ name }) => name === sink);
    return HOLDS[status?.paused_tenants.includes(record.tenant_id ?? 'default') ? 'paused' : (known?.state ?? '')];
  }

  return {
    lively: true,
    async load() {
      /** @type {Hook} */
      const read = await get(pathOf(id));
      const isPending = may('metrics:read') && read.deliveries.some(({ state }) => state === 'waiting');
      lanes = isPending ? (await get('lanes', { tenant: read.tenant_id ?? 'default' })).entries : [];
      record = read;
    },
    draw() {
      const headers = record.headers.map((cells) => ({ cells }));
      const rows = [
        ...(record.earlier_failures ?? []).map((failure) => failureRow(failure, `${failure.sink} (replaced)`)),
        ...(record.reroutes ?? []).map(rerouteRow),
        ...record.deliveries.flatMap((delivery) => deliveryRows(id, delivery, holdAt(delivery.sink))),
        ...(record.skipped_sinks ?? []).map((sink) => ({ cells: [sink, deliveryState('filtered'), '', '', '', '', ''] })),
      ];
      return [
        h('h2', null, 'Hook ', h('span', { class: 'id' }, record.id)),
        requestFacts(record),
        h('h2', null, 'Deliveries'),
        record.filtered && h('p', null, 'No sink selected this hook. ', routeAgain(id)),
        rows.length > 0 && table('Deliveries and their failed attempts', COLUMNS, rows),
        h(
          'details',
          { 'data-key': 'headers' },
          h('summary', null, `Headers (${headers.length})`),
          table('Headers', { Name: '', Value: 'id rest' }, headers),
        ),
        h('h2', null, 'Body'),
        h(
          'div',
          { class: 'buttons', 'data-key': 'body' },
          button(body === null ? 'Show' : 'Hide', toggleBody),
          button('Download', download),
          button('Copy as curl', copyAsCurl),
        ),
        body !== null && h('pre', { class: 'body', tabindex: 0 }, body),
      ];
    },
  };
}

/** @param {Hook} record */
function requestFacts(record) {
  return facts({
    Received: time(record.received_at),
    Path: record.path,
    Source: record.source_id,
    Tenant: record.tenant_id,
    'Event type': record.event_type,
    'Event id': record.dedupe_key,
    Signature: record.verification,
    Size: size(record.size),
    'Content type': record.content_type,
    Trace: record.traceparent?.split('-')[1],
  });
}

/**
 * @param {string} id
 * @param {Delivery} delivery
 * @param {string} [hold]
 */
function deliveryRows(id, delivery, hold) {
  const { sink, due_at: due, ended_at: ended, took_ms: took, blocked_by: head } = delivery;
  const scheduled = due && due > now() ? `next attempt in ${duration(due - now())}` : 'due or in flight';
  const next = head ? link('blocked by an earlier hook', 'hook', { id: head }) : (hold ?? scheduled);
  const cells = [
    sink,
    deliveryState(delivery.state),
    ended ? time(ended) : next,
    number(delivery.attempts),
    took == null ? '–' : `${number(took)} ms`,
    delivery.state === 'delivered' ? ['Acknowledged', delivery.provider_id && `: ${delivery.provider_id}`] : earlier(delivery.delivered_at) ?? '–',
    [!head && resend(id, delivery, hold), delivery.state === 'waiting' && abandon(id, sink)],
  ];
  return [{ key: sink, cells }, ...delivery.failures.map((failure) => failureRow(failure, ''))];
}

/** @param {Reroute} reroute */
function rerouteRow({ sink, state, at, successors, delivered_at: delivered }) {
  const result = state === 'moved' ? `A route change moved it to ${successors.join(', ')}` : 'No filter selected it after a route change';
  return { cells: [sink, deliveryState(state), time(at), '', '', [result, delivered && '. ', earlier(delivered)], ''] };
}

/** @param {number | null | undefined} at The success that a replay or resend has followed. */
function earlier(at) {
  return at ? ['Delivered earlier: ', time(at)] : undefined;
}

/** @param {Failure} failure */
function outcomeOf({ outcome, status, response }) {
  if (outcome === 'unknown') return 'the destination may have it';
  return status != null || response ? 'refused by the destination' : 'not delivered';
}

/** @type {(failure: Failure, sink: string) => object} */
const failureRow = (failure, sink) => ({
  cells: [
    sink,
    'failed',
    time(failure.at),
    number(failure.attempt),
    `${number(failure.took_ms)} ms`,
    [
      failure.status != null && h('b', null, `Status ${failure.status} `),
      errorCode(failure),
      `, ${outcomeOf(failure)}`,
      failure.response && h('pre', { class: 'response' }, failure.response),
    ],
    '',
  ],
});

/**
 * @param {string} id
 * @param {Delivery} delivery
 * @param {string} [hold]
 */
function resend(id, { sink, state }, hold) {
  if (state === 'waiting' && hold) return null;
  const effect = hold ? h('span', null, sentence(`${hold}, so the hook stays pending at first`)) : `Sends this hook to ${sink} now.`;
  const label = state === 'waiting' ? 'Retry now' : 'Resend';
  const dialog = {
    title: `${label}: ${sink}`,
    text: [effect, state === 'delivered' && 'The destination receives a duplicate.'],
    go: `${hold ? 'Queue' : 'Send'} 1 hook`,
    run: () => request('POST', `${pathOf(id)}/resend`, { body: { sink } }),
  };
  return may('replays:write') && button(label, () => ask(dialog), dialog.title);
}

/** @param {string} id */
function routeAgain(id) {
  const dialog = {
    title: 'Route again',
    text: 'Sends this hook to the sinks whose filters select it now.',
    go: 'Send 1 hook',
    run: () => request('POST', `${pathOf(id)}/resend`),
  };
  return may('replays:write') && button(dialog.title, () => ask(dialog));
}

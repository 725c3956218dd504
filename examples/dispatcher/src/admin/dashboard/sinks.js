// Sinks: those that need a person first, and what can be done about each.

import { caller, may, ownTenant } from './access.js';
import { LIVE_SINKS, get, live, now, request } from './api.js';
import { charts } from './chart.js';
import { laneTable } from './lanes.js';
import { nodeTable } from './nodes.js';
import {
  ask, button, count, destination, duration, empty, errorCode, h, link, navigate, number, sentence, spark, sum, table, url,
} from './parts.js';

const CHART_REFRESH_MS = 5000;

const COLUMNS = {
  Sink: 'name',
  To: 'to quiet',
  State: 'state',
  Pending: 'number',
  Oldest: 'number',
  'Delivered in 1 h': 'number rate',
  Dead: 'number',
  'Last error': 'rest',
  Actions: 'actions',
};

function condition(sink) {
  return sink.lagging ? 'lagging' : sink.state;
}

/** A button that asks first, and then pauses, resumes, retries or probes the sink. */
export function action(verb, { name, waiting }) {
  if (!may('routes:write')) return null;
  const [title, text, go] = {
    probe: ['Probe', 'Sends 1 pending hook. The sink stays paused.', 'Send 1 hook'],
    retry: [
      'Retry now',
      'Sends the pending hooks without waiting for their backoff. If the sink is down, 1 hook probes it first.',
      `Send ${count(waiting, 'hook')}`,
    ],
    resume: ['Resume', `Resumes delivery, starting with ${count(waiting, 'pending hook')}.`, 'Resume'],
    pause: ['Pause', 'Its hooks stay pending until you resume it, also across restarts.', 'Pause'],
  }[verb];
  const path = `sinks/${encodeURIComponent(name)}/${verb}`;
  const run = () => request('POST', path);
  return button(title, () => ask({ title: `${title}: ${name}`, text, go, run }), `${title}: ${name}`);
}

function state(sink, tenant) {
  if (sink.state === 'paused') return sink.paused_at ? `paused for ${duration(now() - sink.paused_at)}` : 'paused with its tenant, or with all deliveries';
  const keys = link(count(sink.blocked_keys, 'blocked key'), 'blocked', { sink: sink.name, tenant });
  if (sink.state === 'blocked') return keys;
  const lanes = (text) => link(text, 'lanes', { sink: sink.name, tenant });
  if (sink.state === 'down') {
    const rest = sink.next_try_at - now();
    const down = lanes(rest > 0 ? `down, next probe in ${duration(rest)}` : 'down, probing');
    return sink.blocked_keys ? h('span', {}, down, ', ', keys) : down;
  }
  if (sink.failing_nodes.length) return lanes(`failing on ${count(sink.failing_nodes.length, 'node')}`);
  if (sink.tenants_failing) return lanes(`failing for ${count(sink.tenants_failing, 'tenant')}`);
  if (sink.tenants_throttled) return lanes(`throttled for ${count(sink.tenants_throttled, 'tenant')}`);
  return sink.limited_by ? lanes(`limited by ${sink.limited_by}`) : condition(sink);
}

function row(sink, tenant) {
  const { name, waiting, oldest_due_ms: oldest, dead_letters: dead, last_error: error } = sink;
  const is = condition(sink);
  return {
    key: name,
    is,
    cells: [
      [h('i', { class: `dot ${is}` }), link(name, 'activity', { sink: name, tenant })],
      sink.kind ? `${destination(sink)}${sink.durable === false ? ' (not durable)' : ''}` : 'not configured',
      state(sink, tenant),
      waiting ? link(number(waiting), 'hooks', { sink: name, tenant, state: 'waiting' }) : '0',
      oldest ? duration(oldest) : '–',
      [spark(sink.delivered, 'delivered'), h('span', null, number(sum(sink.delivered)))],
      dead ? link(number(dead), 'dead', { sink: name, tenant }) : '0',
      error ? errorCode(error) : '–',
      [
        sink.paused_at ? action('probe', sink) : !['healthy', 'degraded', 'broken', 'paused'].includes(is) && action('retry', sink),
        // A removed sink without a backlog has nothing to pause.
        sink.paused_at ? action('resume', sink) : Boolean(sink.kind || waiting) && action('pause', sink),
      ],
    ],
  };
}

/** Of a thousand sinks few change in a second. The rows of the others show times that do. */
const steadyRow = (sink, tenant) =>
  condition(sink) === 'healthy'
    ? { key: sink.name, version: JSON.stringify([sink, tenant]), build: () => row(sink, tenant) }
    : row(sink, tenant);

/** A column would be too narrow for the text of the last error, so it gets a row below its sink. */
const reasonRow = ({ name, last_error: error }) =>
  error ? [{ key: `reason of ${name}`, is: 'excerpt', note: sentence(error.reason) }] : [];

// Kept across views, because each keystroke in the filter opens a new one.
let series;
let chartedAt = 0;
let nodes = [];

export function sinks({ find = '', tenant: named, limit }, { redraw }) {
  const tenant = named ?? ownTenant();
  const oninput = ({ currentTarget: form }) => navigate(url('sinks', Object.fromEntries(new FormData(form))), { replace: true });
  const onsubmit = (event) => event.preventDefault();
  const searchField = (label, name, value) => h('label', null, label, h('input', { type: 'search', name, value, placeholder: 'all' }));
  let shared = [];
  let found;
  async function loadOverview() {
    chartedAt = Date.now();
    const loading = [get('series', { period: '1h' }).catch(() => null), get('nodes').catch(() => ({ nodes: [] }))];
    [series, { nodes }] = await Promise.all(loading);
    redraw();
  }
  return {
    lively: !limit,
    async load() {
      // Not awaited: the sinks must appear even if the store does not respond.
      if (!tenant && Date.now() - chartedAt >= CHART_REFRESH_MS) loadOverview();
      if (find || limit || tenant) found = await get('sinks', { tenant, search: find, limit: limit ?? LIVE_SINKS });
      // The status of a tenant has only its own sinks, whose names begin with its name.
      const isShared = ({ sink }) => sink.split(/[:.]/)[0] !== tenant || sink === tenant;
      if (tenant) shared = (await get('lanes', { tenant })).entries.filter(isShared);
    },
    draw() {
      if (!live.state) return null;
      const { sinks: shown, sinks_total: total } = found ?? live.state;
      const more = Math.min(total, shown.length * 10);
      const fields = [searchField('Sink', 'find', find), !caller.tenants && searchField('Tenant', 'tenant', named ?? '')];
      const none = tenant ? `The tenant ${tenant} has no sink of its own.` : 'There are no sinks.';
      return [
        h('section', { class: tenant ? 'hidden' : 'overview', 'aria-label': 'The last hour' }, !tenant && series && charts(series)),
        h('form', { class: 'filters', onsubmit, oninput }, fields),
        total
          ? table('Sinks, the most urgent first', COLUMNS, shown.flatMap((sink) => [steadyRow(sink, tenant), ...reasonRow(sink)]))
          : empty(find ? 'No sink matches.' : none),
        shown.length < total && link(`Show ${number(more)} of ${count(total, 'sink')}`, 'sinks', { find, tenant, limit: more }),
        shared.length > 0 && [h('h2', null, 'Shared sinks with pending hooks'), laneTable(shared)],
        nodeTable(nodes),
      ];
    },
  };
}

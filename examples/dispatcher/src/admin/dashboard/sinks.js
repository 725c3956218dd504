// Sinks: those that need a person first, and what can be done about each.

import { LIVE_SINKS, get, live, now, request } from './api.js';
import {
  ask, button, count, duration, empty, errorCode, h, link, number, sentence, spark, sum, table, url,
} from './parts.js';

const COLUMNS = {
  Sink: 'name',
  To: 'to quiet',
  State: 'state',
  Pending: 'number',
  Oldest: 'number',
  'Delivered in 1 h': 'number rate',
  Dead: 'number',
  'Last error': 'rest clip quiet',
  Actions: 'actions',
};

function condition(sink) {
  return sink.lagging ? 'lagging' : sink.state;
}

/** A button that asks first, and then pauses, resumes, retries or probes the sink. */
export function action(verb, { name, waiting }) {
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
  const path = `sinks/${encodeURIComponent(name)}/${verb === 'retry' ? 'resume' : verb}`;
  const run = () => request('POST', path);
  return button(title, () => ask({ title: `${title}: ${name}`, text, go, run }), `${title}: ${name}`);
}

function state(sink) {
  if (sink.state === 'paused') return `paused for ${duration(now() - sink.paused_at)}`;
  if (sink.down_tenants.length) return `down for ${sink.down_tenants.join(', ')}`;
  if (sink.state === 'blocked') return link(count(sink.blocked_keys, 'blocked key'), 'blocked', { sink: sink.name });
  if (sink.state !== 'down') return condition(sink);
  const rest = sink.next_try_at - now();
  return rest > 0 ? `down, next probe in ${duration(rest)}` : 'down, probing';
}

function row(sink) {
  const { name, waiting, oldest_due_ms: oldest, dead_letters: dead, last_error: error } = sink;
  const is = condition(sink);
  return {
    key: name,
    is,
    cells: [
      [h('i', { class: `dot ${is}` }), name],
      sink.kind ? `${sink.kind} ${sink.to}` : 'not configured',
      state(sink),
      waiting ? link(number(waiting), 'hooks', { sink: name, state: 'waiting' }) : '0',
      oldest ? duration(oldest) : '–',
      [spark(sink.delivered, 'delivered'), h('span', null, number(sum(sink.delivered)))],
      dead ? link(number(dead), 'dead', { sink: name }) : '0',
      error ? [errorCode(error), ' ', sentence(error.reason)] : '–',
      [
        is !== 'healthy' && is !== 'broken' && action(is === 'paused' ? 'probe' : 'retry', sink),
        action(is === 'paused' ? 'resume' : 'pause', sink),
      ],
    ],
  };
}

const chart = (what, values) =>
  h('div', null, h('dt', null, `${what} in the last hour`), h('dd', null, spark(values, what), number(sum(values))));

export function sinks({ find = '', limit }) {
  const oninput = ({ target }) => {
    history.replaceState(null, '', url('sinks', { find: target.value }));
    dispatchEvent(new Event('hashchange'));
  };
  const onsubmit = (event) => event.preventDefault();
  // Of a thousand sinks few change in a second.
  let drawn = new Map();
  const changed = (sinks) => {
    const before = drawn;
    drawn = new Map(sinks.map((sink) => [sink.name, JSON.stringify(sink)]));
    return sinks.map((sink) => {
      const same = condition(sink) === 'healthy' && before.get(sink.name) === drawn.get(sink.name);
      return same ? { key: sink.name, same } : row(sink);
    });
  };
  let found;
  return {
    lively: !limit,
    async load() {
      if (find || limit) found = await get('sinks', { search: find, limit: limit ?? LIVE_SINKS });
    },
    draw() {
      if (!live.state) return null;
      const { accepted, delivered, dead } = live.state;
      const { sinks: shown, sinks_total: total } = found ?? live.state;
      const more = Math.min(total, shown.length * 10);
      const input = h('input', { type: 'search', value: find, oninput, placeholder: 'all' });
      return [
        h('dl', null, chart('accepted', accepted), chart('delivered', delivered), chart('dead letters', dead)),
        h('form', { class: 'filters', onsubmit }, h('label', null, 'Sink', input)),
        total
          ? table('Sinks, the most urgent first', COLUMNS, changed(shown))
          : empty(find ? 'No sink matches.' : 'The configuration has no sinks.'),
        shown.length < total && link(`Show ${number(more)} of ${count(total, 'sink')}`, 'sinks', { find, limit: more }),
      ];
    },
  };
}

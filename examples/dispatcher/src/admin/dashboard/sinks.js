// Sinks: those that need a person first, and what can be done about each.

import { live, now, request } from './api.js';
import {
  ask, button, count, duration, empty, errorCode, h, link, number, sentence, spark, sum, table, url,
} from './parts.js';

/** A sink that is not down is late once its oldest delivery has been due for longer. */
const LATE_MS = 60_000;
const SHOWN = 100;

const COLUMNS = {
  Sink: 'name',
  To: 'to quiet',
  State: 'state',
  Waiting: 'number',
  Oldest: 'number',
  'Delivered in 1 h': 'number rate',
  Dead: 'number',
  'Last error': 'rest clip quiet',
  Actions: 'actions',
};

const ORDER = ['down', 'blocked', 'failing', 'paused', 'late', 'healthy'];

/** What a person has to know of a sink: one of `ORDER`. */
export function condition(sink) {
  if (sink.state === 'paused') return 'paused';
  if (sink.state === 'down' || sink.down_tenants.length) return 'down';
  if (sink.state !== 'healthy') return sink.state;
  return sink.oldest_due_ms > LATE_MS ? 'late' : 'healthy';
}

/** A button that asks first, and then pauses, resumes, retries or probes the sink. */
export function action(verb, { name, waiting }) {
  const [title, text, go] = {
    probe: ['Try now', 'Sends 1 hook that waits. The sink stays paused.', 'Send 1 hook'],
    retry: [
      'Try now',
      'Sends what waits, also what is to be tried again later. If the sink is down, 1 hook goes first.',
      `Send ${count(waiting, 'hook')}`,
    ],
    resume: [
      'Resume',
      `Sends what waits, ${count(waiting, 'hook')}, and what comes.`,
      `Send ${count(waiting, 'hook')}`,
    ],
    pause: ['Pause', 'Its hooks are kept and wait until you resume it, also over a restart.', 'Pause'],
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
  return rest > 0 ? `down, next try in ${duration(rest)}` : 'down, trying now';
}

function row(sink) {
  const { name, waiting, oldest_due_ms: oldest, dead_letters: dead, last_error: error } = sink;
  const is = condition(sink);
  return {
    key: name,
    is,
    cells: [
      [h('i', { class: `dot ${is}` }), name],
      sink.kind ? `${sink.kind} ${sink.to}` : 'not configured any more',
      state(sink),
      waiting ? link(number(waiting), 'hooks', { sink: name, state: 'waiting' }) : '0',
      oldest ? duration(oldest) : '–',
      [spark(sink.delivered, 'delivered'), h('span', null, number(sum(sink.delivered)))],
      dead ? link(number(dead), 'dead', { sink: name }) : '0',
      error ? [errorCode(error), ' ', sentence(error.reason)] : '–',
      [
        is !== 'healthy' && action(is === 'paused' ? 'probe' : 'retry', sink),
        action(is === 'paused' ? 'resume' : 'pause', sink),
      ],
    ],
  };
}

const chart = (what, values) =>
  h('div', null, h('dt', null, `${what} in the last hour`), h('dd', null, spark(values, what), number(sum(values))));

export function sinks({ find = '', all }) {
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
  return {
    draw() {
      if (!live.state) return null;
      const { accepted, delivered, dead } = live.state;
      const rank = (sink) => ORDER.indexOf(condition(sink));
      const found = live.state.sinks
        .filter(({ name, to }) => `${name} ${to}`.toLowerCase().includes(find.toLowerCase()))
        .sort((a, b) => rank(a) - rank(b) || (a.name < b.name ? -1 : 1));
      const shown = all ? found : found.slice(0, SHOWN);
      const input = h('input', { type: 'search', value: find, oninput, placeholder: 'all' });
      return [
        h('dl', null, chart('accepted', accepted), chart('delivered', delivered), chart('dead letters', dead)),
        h('form', { class: 'filters', onsubmit }, h('label', null, 'Sink', input)),
        found.length
          ? table('Sinks, those that need a person first', COLUMNS, changed(shown))
          : empty(find ? 'No sink matches.' : 'The configuration has no sinks.'),
        shown.length < found.length && link(`Show all ${count(found.length, 'sink')}`, 'sinks', { find, all: 1 }),
      ];
    },
  };
}

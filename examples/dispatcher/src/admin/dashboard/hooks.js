// Hooks: the list, and one hook with its deliveries, headers and body.

import { get, now, request, sinkNames } from './api.js';
import { abandon } from './blocked-keys.js';
import { ask, button, duration, empty, errorCode, filters, h, link, number, size, table, time } from './parts.js';

const PAGE = 50;
const SHOWN_BYTES = 200_000;

const COLUMNS = {
  Received: '',
  Hook: 'id',
  Source: '',
  Tenant: '',
  'Event type': '',
  Size: 'number',
  Signature: '',
  Deliveries: 'rest',
};
const DELIVERY_COLUMNS = {
  Sink: 'name',
  State: '',
  At: '',
  Attempt: 'number',
  Took: 'number',
  Result: 'rest',
  Actions: 'actions',
};

export function hooks(query) {
  let page;
  return {
    async load() {
      let { cursor } = query;
      // The server reads a limited number of rows a request: none may match though more follow.
      for (let tries = 0; tries < 20; tries++) {
        page = await get('hooks', { ...query, cursor, limit: PAGE });
        cursor = page.next_cursor;
        if (page.entries.length || !cursor) return;
      }
    },
    draw() {
      const { entries, next_cursor: cursor } = page;
      return [
        filters('hooks', query, {
          source_id: ['Source'],
          tenant: ['Tenant'],
          sink: ['Sink', sinkNames()],
          state: ['State', ['waiting', 'delivered', 'dead', 'filtered']],
          event_type: ['Event type'],
          code: ['Error'],
          since: ['Since'],
        }),
        entries.length
          ? table('Hooks, newest first', COLUMNS, entries.map(row))
          : empty(cursor ? 'No match among the hooks searched so far.' : 'No hook matches.'),
        cursor && link('Older hooks', 'hooks', { ...query, cursor }),
      ];
    },
  };
}

const row = (hook) => ({
  key: hook.id,
  cells: [
    time(hook.received_at),
    link(hook.id, 'hook', { id: hook.id }),
    hook.source_id,
    hook.tenant_id ?? '–',
    hook.event_type ?? '–',
    size(hook.size),
    hook.verification ?? '–',
    hook.filtered
      ? 'filtered'
      : hook.deliveries.map((delivery) => h('span', { class: 'delivery' }, state(delivery, `${delivery.sink} `))),
  ],
});

const DOTS = { delivered: 'ok delivered', waiting: 'lagging', dead: 'down', discarded: 'paused' };

const state = ({ state, code }, sink) => [
  h('i', { class: `dot ${DOTS[state]}` }),
  sink,
  state === 'dead' ? 'dead letter' : state,
  sink && code && ` (${code})`,
];

export function hook({ id }, redraw) {
  const path = `hooks/${encodeURIComponent(id)}`;
  let hook;
  let body;

  const read = async () => new Uint8Array(await (await request('GET', `${path}/body`)).arrayBuffer());

  async function show() {
    const bytes = await read();
    body = { text: readable(bytes), file: URL.createObjectURL(new Blob([bytes])) };
    redraw();
  }

  async function copyAsCurl() {
    const command = await curl(hook, await read());
    // Some browsers allow it only over TLS or on this machine: the dialog has the text too.
    await navigator.clipboard?.writeText(command).catch(() => {});
    ask({ title: 'curl', fields: h('pre', { tabindex: 0 }, command), close: 'Close' });
  }

  function resend(delivery) {
    const { sink } = delivery;
    ask({
      title: `Send to ${sink}`,
      text: `Sends this hook to ${sink} now.${delivery.state === 'delivered' ? ' The destination receives a duplicate.' : ''}`,
      go: 'Send 1 hook',
      run: () => request('POST', `${path}/resend`, { body: { sink } }),
    });
  }

  function routeAgain() {
    ask({
      title: 'Route again',
      text: 'Sends this hook to the sinks whose filters select it now.',
      go: 'Send 1 hook',
      run: () => request('POST', `${path}/resend`),
    });
  }

  function deliveryRows(delivery) {
    const { sink, due_at: due, ended_at: ended, took_ms: took, blocked_by: head } = delivery;
    const pending = delivery.state === 'waiting';
    const scheduled = due > now() ? `next attempt in ${duration(due - now())}` : 'due now';
    const next = head ? link('blocked by an earlier hook', 'hook', { id: head }) : scheduled;
    const cells = [
      sink,
      state(delivery),
      ended ? time(ended) : next,
      number(delivery.attempts),
      took == null ? '–' : `${number(took)} ms`,
      delivery.provider_id ?? '–',
      [
        !head && button(pending ? 'Retry now' : 'Resend', () => resend(delivery), `Send to ${sink}`),
        pending && abandon(id, sink),
      ],
    ];
    const failures = delivery.failures.map((error) => ({
      is: 'quiet',
      cells: [
        '',
        'failed',
        time(error.at),
        number(error.attempt),
        `${number(error.took_ms)} ms`,
        [errorCode(error), error.outcome === 'unknown' ? ', may have been stored' : ', not stored'],
        '',
      ],
    }));
    return [{ cells }, ...failures];
  }

  return {
    lively: true,
    async load() {
      hook = await get(path);
    },
    draw() {
      const facts = [
        hook.source_id,
        hook.tenant_id && `tenant ${hook.tenant_id}`,
        hook.event_type && `event type ${hook.event_type}`,
        ['received ', time(hook.received_at)],
        size(hook.size),
        hook.content_type,
        hook.verification && `signature ${hook.verification}`,
        hook.dedupe_key && `dedupe key ${hook.dedupe_key}`,
        hook.traceparent && `trace ${hook.traceparent.split('-')[1]}`,
      ];
      const headers = hook.headers.map((cells) => ({ cells }));
      return [
        h('h2', null, 'Hook ', h('span', { class: 'id' }, hook.id)),
        h(
          'ul',
          { class: 'facts quiet' },
          facts.map((fact) => fact && h('li', null, fact)),
        ),
        hook.filtered
          ? h('p', null, 'No sink selected this hook. ', button('Route again', routeAgain))
          : table('Deliveries and their failures', DELIVERY_COLUMNS, hook.deliveries.flatMap(deliveryRows)),
        h(
          'details',
          null,
          h('summary', null, `Headers (${headers.length})`),
          table('Headers', { Name: '', Value: 'id rest' }, headers),
        ),
        h('h2', null, 'Body'),
        body
          ? [h('a', { href: body.file, download: `${hook.id}.body` }, 'Download'), h('pre', { tabindex: 0 }, body.text)]
          : [button('Show', show), ' ', button('Copy as curl', copyAsCurl)],
      ];
    },
  };
}

const decode = (bytes) => new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(bytes, { stream: true });

/** JSON indented, other text as it is, anything else as a hex dump. */
function readable(bytes) {
  const part = bytes.subarray(0, SHOWN_BYTES);
  const more = bytes.length > part.length ? `\n… and ${size(bytes.length - part.length)}: download it` : '';
  let text;
  try {
    text = decode(part);
  } catch {
    return hexDump(part) + more;
  }
  try {
    JSON.parse(text);
    return indent(text);
  } catch {
    return text + more;
  }
}

/** Keeps every token as it was sent: `JSON.stringify` would round large numbers. */
function indent(json) {
  const tokens = json.match(/"[^"\\]*(?:\\.[^"\\]*)*"|[[\]{}:,]|[^\s[\]{}:,"]+/g);
  let depth = 0;
  const line = () => `\n${'  '.repeat(depth)}`;
  const place = (token, at) => {
    if (token === ',') return token + line();
    if (token === ':') return ': ';
    if ('{['.includes(token)) {
      depth += 1;
      return '}]'.includes(tokens[at + 1]) ? token : token + line();
    }
    if ('}]'.includes(token)) {
      depth -= 1;
      return '{['.includes(tokens[at - 1]) ? token : line() + token;
    }
    return token;
  };
  return tokens.map(place).join('');
}

function hexDump(bytes) {
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) {
    const part = [...bytes.subarray(at, at + 16)];
    const hex = part.map((byte) => byte.toString(16).padStart(2, '0')).join(' ');
    const text = part.map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : '.')).join('');
    lines.push(`${at.toString(16).padStart(8, '0')}  ${hex.padEnd(47)}  ${text}`);
  }
  return lines.join('\n');
}

/**
 * A command that sends the hook as its sender did, but for headers that are never kept. A binary body
 * is the file that "Download" saves.
 */
async function curl(hook, bytes) {
  const quote = (text) => `'${text.replaceAll("'", `'\\''`)}'`;
  const { http } = await get('config');
  let data;
  try {
    // Raw: a body that begins with @ names no file.
    data = `--data-raw ${quote(decode(bytes))}`;
  } catch {
    data = `--data-binary @${hook.id}.body`;
  }
  const target = quote(`http://${location.hostname}:${http.port}${hook.path}`);
  // Without a value, curl leaves out its own.
  const all = [['content-type', hook.content_type ?? ''], ...hook.headers];
  const headers = all.map(([name, value]) => `-H ${quote(`${name}: ${value}`)}`);
  return `curl ${[target, ...headers, data].join(' \\\n  ')}`;
}

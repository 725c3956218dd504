// The admin API: requests, with a token where the server asks for one, and the live state of the sinks.

import { ADMIN_URL, caller, may, ownTenant, session } from './access.js';
import { ask, h, search } from './parts.js';

const NO_CONNECTION = 'No connection to the server.';
const SILENCE_MS = 30_000;
/** The live state lists this many sinks, the most urgent first. */
export const LIVE_SINKS = 100;

const MEANINGS = {
  cross_origin: 'The server accepts changes only from its own dashboard.',
  hook_filtered: 'The current filters do not select this hook.',
  hook_not_found: 'There is no such hook. Delivered hooks are deleted after store.keep.',
  replay_finished: 'This replay has finished.',
  source_exists: 'This tenant already has a source with this name.',
  source_has_deliveries: 'The source has pending hooks now. Close this dialog and start again.',
  store_unavailable: 'The store is unavailable. Try again in a moment.',
  too_many_replays: 'Too many replays are unfinished. Cancel one, or wait.',
};

/** The lists for which a token with several tenants must name one. */
const PER_TENANT = /^(blocked-keys|dlq|dlq\/groups|hooks|lanes|outages|quarantine|rejections|series|sinks|sources)$/;

let asking = null;

/**
 * Asks for a token, once for all requests that need it.
 * @param {string} [advice] How to get one, if the server says so.
 */
function askForToken(advice) {
  const cause = session.get('token') ? 'The server rejected the token' : 'This server requires a token';
  const input = { name: 'token', type: 'password', required: true, autocomplete: 'current-password' };
  asking ??= new Promise((resolve) =>
    ask({
      title: 'Token',
      text: advice ? `${cause}: ${advice}.` : `${cause}.`,
      fields: h('label', null, 'Token', h('input', input)),
      go: 'Continue',
      run({ token }) {
        if (/[^ -~]/.test(token.trim())) throw new Error('A token consists of ASCII characters.');
        session.set('token', token.trim());
        // The new token may have other scopes.
        if (caller.scopes) location.reload();
      },
      close: null,
    }).addEventListener('close', resolve),
  ).finally(() => (asking = null));
  return asking;
}

/**
 * Sends a request and returns the response. Fails with a sentence for the reader.
 * @param {string} method
 * @param {string} path
 * @param {{ query?: object, body?: object, signal?: AbortSignal, accept?: string }} [options]
 */
export async function request(method, path, { query, body, signal, accept = 'application/json' } = {}) {
  if (method === 'GET' && PER_TENANT.test(path)) query = { ...query, tenant: query?.tenant ?? ownTenant() };
  for (;;) {
    const token = session.get('token');
    const headers = { accept };
    if (token) headers.authorization = `Bearer ${token}`;
    if (body) headers['content-type'] = 'application/json';
    const options = { method, headers, signal, body: body && JSON.stringify(body) };
    const response = await fetch(`${ADMIN_URL}/v1/${path}${search(query)}`, options).catch(() => {
      throw new Error(NO_CONNECTION);
    });
    const hasWritten = response.ok && method !== 'GET' && !query?.dry_run && path !== 'replays/preview';
    if (hasWritten) dispatchEvent(new Event('written'));
    if (response.ok) return response;
    if (response.status !== 401) throw await refusal(response);
    const { message } = await response.json().catch(() => ({}));
    await askForToken(message);
  }
}

/** The error's `cause` is the API's error code. */
async function refusal(response) {
  const { error, field, message, scope } = await response.json().catch(() => ({}));
  let text = `${['The server responded with', response.status, error].filter(Boolean).join(' ')}.`;
  if (message) text = field && !message.includes(field) ? `${field}: ${message}` : message;
  if (scope) text = `This token lacks the scope ${scope}.`;
  return new Error(MEANINGS[error] ?? text, { cause: error });
}

/** Sends a request and returns the JSON of its response. */
export const send = async (method, path, options) => (await request(method, path, options)).json();

export const get = (path, query) => send('GET', path, { query });

/** What the server said last of its sinks; since when there is no connection, and why; whether updates are paused. */
export const live = { state: null, lost: null, error: null, paused: false };

/** Reads the state once, for a reader who has paused the updates. */
export async function readState() {
  if (may('metrics:read')) live.state = await get('sinks', { limit: LIVE_SINKS });
}

/** The choices for a filter, or nothing if there are too many sinks to list. */
export function sinkNames() {
  if (!live.state) return undefined;
  const { sinks, sinks_total: total } = live.state;
  return total > sinks.length ? undefined : sinks.map(({ name }) => name).sort();
}

let skew = 0;
let connection = null;

/** The server's time, which the reader's clock need not have. It stands still where the state does. */
export const now = () => (live.state && (live.lost || live.paused) ? live.state.at : Date.now() + skew);

/** Follows the state of the sinks. Calls `changed` after each event, and when the connection is lost. */
export async function follow(changed) {
  unfollow();
  if (!may('metrics:read')) return;
  const { signal } = (connection = new AbortController());
  let heard = Date.now();
  const hear = (state) => {
    heard = Date.now();
    skew = state.at - heard;
    Object.assign(live, { state, lost: null, error: null });
    changed();
  };
  while (!signal.aborted) {
    try {
      await read(signal, hear);
    } catch (error) {
      if (signal.aborted) return;
      live.lost ??= heard;
      live.error = error.message;
      changed();
    }
    await new Promise((resolve) => setTimeout(resolve, 1000));
  }
}

/** Ends the connection: a page that nobody looks at needs none. */
export const unfollow = () => connection?.abort();

/** Reads events until the stream ends, or is silent for so long that it may be dead. */
async function read(signal, hear) {
  const response = await request('GET', 'sinks', { query: { limit: LIVE_SINKS }, accept: 'text/event-stream', signal });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let text = '';
  for (;;) {
    const silence = setTimeout(() => reader.cancel(), SILENCE_MS);
    const { value, done } = await reader.read().finally(() => clearTimeout(silence));
    if (done) throw new Error('The status stream ended.');
    const events = (text + value).split('\n\n');
    text = events.pop();
    const last = events.findLast((event) => event.startsWith('data:'));
    if (last) hear(JSON.parse(last.slice(5)));
  }
}

// @ts-check
// A request body as readable text, or as a curl command.

/** @import { Hook } from './types.js' */

import { caller, may } from './access.js';
import { get, request } from './api.js';
import { size, visible } from './parts.js';

const SHOWN_BYTES = 200_000;
/** Deeper JSON stays on one line, because indentation grows with the square of the depth. */
const MAX_DEPTH = 12;

/** @param {string} path The API path of a hook or a quarantined request. */
export const readBody = async (path) => new Uint8Array(await (await request('GET', `${path}/body`)).arrayBuffer());

/**
 * Returns null unless the bytes are UTF-8.
 * @param {Uint8Array} bytes
 */
function decode(bytes, isTruncated = false) {
  try {
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(bytes, { stream: isTruncated });
  } catch {
    return null;
  }
}

/**
 * Indents JSON, keeps other text, and shows anything else as a hex dump.
 * @param {Uint8Array} bytes
 */
export function readable(bytes) {
  const part = bytes.subarray(0, SHOWN_BYTES);
  const omitted = bytes.length - part.length;
  const more = omitted ? `\n… and ${size(omitted)} more` : '';
  const text = decode(part, omitted > 0);
  if (text === null) return hexDump(part) + more;
  try {
    JSON.parse(text);
  } catch {
    return text + more;
  }
  return indent(text) + more;
}

/**
 * Keeps every token as it was sent: `JSON.stringify` would round large numbers.
 * @param {string} json
 */
function indent(json) {
  const tokens = json.match(/"[^"\\]*(?:\\.[^"\\]*)*"|[[\]{}:,]|[^\s[\]{}:,"]+/g) ?? [];
  let depth = 0;
  const line = (level = depth) => (depth > MAX_DEPTH ? '' : `\n${'  '.repeat(level)}`);
  const placed = tokens.map((token, at) => {
    if (token === ',') return token + line();
    if (token === ':') return ': ';
    if ('{['.includes(token)) {
      depth += 1;
      return '}]'.includes(tokens[at + 1]) ? token : token + line();
    }
    if ('}]'.includes(token)) {
      const before = '{['.includes(tokens[at - 1]) ? '' : line(depth - 1);
      depth -= 1;
      return before + token;
    }
    return token;
  });
  return placed.join('');
}

/** @param {Uint8Array} bytes */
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

/** @param {string} text */
export const shellQuote = (text) => `'${visible(text).replaceAll("'", `'\\''`)}'`;

/**
 * A command that repeats the request, except for credentials, which are not stored. A body that
 * cannot be pasted into a terminal is read from the file that "Download" saves.
 * @param {Hook} hook
 * @param {Uint8Array} bytes
 */
export async function curl(hook, bytes) {
  const port = may('config:read') && !caller.tenants ? (await get('config')).http.port : 'PORT';
  const target = shellQuote(`http://${location.hostname}:${port}${hook.path}`);
  const text = bytes.length > SHOWN_BYTES ? null : decode(bytes);
  const isPlain = text !== null && text === visible(text);
  const data = isPlain ? `--data-raw ${shellQuote(text)}` : `--data-binary ${shellQuote(`@${hook.id}.body`)}`;
  // An empty value suppresses curl's default content type.
  const all = [['content-type', hook.content_type ?? ''], ...hook.headers];
  const headers = all.map(([name, value]) => `-H ${shellQuote(`${name}: ${value}`)}`);
  return `curl --globoff ${[target, ...headers, data].join(' \\\n  ')}`;
}

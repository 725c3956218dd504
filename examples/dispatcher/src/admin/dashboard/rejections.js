// @ts-check
// The groups of rejected requests, each with its advice and its last sample.

/** @import { Query, Rejections, RejectionSample } from './types.js' */

import { ask, button, duration, empty, facts, h, number, prose, table, time } from './parts.js';

const COLUMNS = {
  Source: 'name',
  Tenant: 'labelled',
  Reason: '',
  Response: 'labelled',
  Requests: 'number',
  Last: 'labelled',
  Advice: 'rest wide quiet',
  Actions: 'actions',
};

/**
 * @param {Rejections[]} entries
 * @param {Query} filter
 */
export function rejectionList(entries, { source_id, since }) {
  const rows = entries.filter((entry) => !source_id || entry.source_id === source_id).map(row);
  return [
    h('h2', null, since ? 'Rejections' : 'Rejections in the last 3 days'),
    rows.length ? table('Rejections by source and reason', COLUMNS, rows) : empty('No rejections.'),
  ];
}

/** @param {Rejections} entry */
function row(entry) {
  const source = entry.source_id ?? 'unknown';
  const title = `${entry.reason} at ${source}${entry.tenant_id ? `, tenant ${entry.tenant_id}` : ''}`;
  return {
    key: `${title} ${entry.status} ${entry.quarantined}`,
    cells: [
      source,
      entry.tenant_id ?? '–',
      entry.reason,
      entry.quarantined ? 'quarantined' : String(entry.status),
      number(entry.count),
      time(entry.last_at),
      prose(entry.advice),
      button('Details', () => showDetails(title, entry), `Details: ${title}`),
    ],
  };
}

/**
 * @param {string} title
 * @param {Rejections} entry
 */
function showDetails(title, { advice, first_at: first, last_hook_at: lastHook, sample }) {
  const fields = [
    facts({ 'First rejected': time(first), 'Last accepted hook': lastHook ? time(lastHook) : 'none' }),
    h('h2', null, 'Last request'),
    sample ? sampleFacts(sample) : empty('There is no sample. Samples are kept in memory until a restart.'),
  ];
  ask({ title, text: advice, fields, close: 'Close' });
}

/** @param {RejectionSample} sample */
function sampleFacts(sample) {
  /** @param {string[]} names */
  const list = (names) => names.length > 0 && h('code', null, names.join(', '));
  return facts({
    Received: time(sample.at),
    'User agent': sample.user_agent ?? 'none',
    Verification: sample.verification,
    Expected: sample.expected && h('code', null, sample.expected.replace(':', ' ')),
    'Missing headers': list(sample.missing_headers),
    'Clock offset': clockOffset(sample),
    'Header names': list(sample.headers),
  });
}

/** @param {RejectionSample} sample */
function clockOffset({ clock_offset_ms: offset, tolerance_ms: tolerance }) {
  if (offset === null || tolerance === null) return null;
  return `${duration(Math.abs(offset))} ${offset < 0 ? 'behind' : 'ahead'}; the tolerance is ${duration(tolerance)}`;
}

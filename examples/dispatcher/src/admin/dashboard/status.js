// @ts-check
// Turns the status of the service into the notices at the top of the dashboard.

/** @import { Sink, SinkGroup, Status } from './types.js' */

import { request } from './api.js';
import { ask, button, count, duration, errorCode, h, link, number, sentence, sum, url } from './parts.js';
import { action } from './sinks.js';

/** @typedef {{ level: 'ok' | 'warn' | 'bad', say: string, todo: unknown[] }} Notice */

/** @type {(level: Notice['level'], say: string, ...todo: unknown[]) => Notice} */
const notice = (level, say, ...todo) => ({ level, say, todo });

/** @type {Record<string, [cause: string, remedy: string]>} */
const STORE_FAULTS = {
  no_space: ['the disk is nearly full', "Free some space on the store's disk."],
  cannot_write: ['the store cannot write', 'Check its disk and the database log.'],
  no_database: ['PostgreSQL is unreachable', "Check that it is running. This server's log has the cause."],
  no_file: ["the store's file was deleted or moved", 'Restart the server once no hook is pending.'],
};

/**
 * Everything that needs attention, the most urgent first.
 * @param {Status} status
 * @returns {Notice[]}
 */
export const problems = (status) =>
  [
    readiness(status),
    broken(status),
    ...status.summary.map((group) => sinkProblem(group, status)),
    pausedTenants(status),
    deadLetters(status),
    quarantine(status),
  ].filter((found) => found !== null);

/** @param {Status} status */
export function noProblems({ sinks_total: sinks, waiting, accepted }) {
  if (!sinks) return notice('warn', 'There are no sinks.', 'Define one in the configuration or through the API.');
  const backlog = waiting ? `${count(waiting, 'hook')} pending` : 'no hooks pending';
  const say = `Healthy: ${count(sinks, 'sink')}, ${backlog}.`;
  return notice('ok', say, `${count(sum(accepted), 'hook')} accepted in the last hour.`);
}

/** @param {Status} status */
function readiness({ ready, reason }) {
  if (ready === 'ready') return null;
  if (ready === 'draining') return notice('warn', 'The server is shutting down.', 'Pending hooks stay in the store.');
  const [cause, remedy] = STORE_FAULTS[reason ?? ''] ?? ['the store is unavailable', "Check the server's log."];
  const senders = ' Then request a redelivery from senders that do not retry.';
  return notice('bad', `New hooks are rejected: ${cause}.`, remedy, senders);
}

/** @param {Status} status */
function broken({ broken: entries, broken_total: total }) {
  if (!total) return null;
  const labels = entries.map(({ tenant, source }) => (source ? `source ${tenant}.${source}` : `tenant ${tenant}`));
  const others = total > 1 && [' List all causes with ', command('tenants list --broken'), '.'];
  return notice('bad', `Cannot load ${names(labels, total)}.`, `${labels[0]}: ${entries[0].error}.`, others);
}

/**
 * @param {SinkGroup} group
 * @param {Status} status
 */
function sinkProblem(group, status) {
  const [first] = group.examples;
  const only = group.count === 1;
  const sinks = names(group.examples.map((sink) => sink.name), group.count);
  const share = `${number(group.count)} of ${count(status.sinks_total, 'sink')}`;
  const say = `${share} ${only ? 'is' : 'are'} ${group.lagging ? 'lagging' : group.state}: ${sinks}.${backlog(group)}`;
  const cause = first.last_error && [!only && `${first.name}: `, lastError(first)];
  switch (group.state) {
    case 'broken':
      return notice('bad', say);
    case 'down':
      return notice('bad', say, cause, only ? action('retry', first) : link('Show the sinks', 'sinks'));
    case 'blocked': {
      const keys = count(group.blocked_keys, 'ordering key');
      return notice('warn', `Failing hooks block ${keys} at ${sinks}.`, link('Show the blocking hooks', 'blocked'));
    }
    case 'failing':
      return notice('warn', say, cause, link('Show the pending hooks', 'hooks', { sink: first.name, state: 'waiting' }));
    case 'paused':
      return notice('warn', say, only ? action('resume', first) : link('Show the sinks', 'sinks'));
    case 'healthy': {
      if (!group.lagging) return null;
      const tenant = first.oldest_tenant && `The oldest hook belongs to ${first.oldest_tenant}. `;
      return notice('warn', say, tenant, cause ? [cause, action('retry', first)] : drainTime(group));
    }
  }
}

/** @param {Sink} sink */
const lastError = ({ last_error: error }) => error && [errorCode(error), ' ', sentence(error.reason), ' '];

/** @param {SinkGroup} group */
function backlog({ count: sinks, waiting, oldest_due_ms: oldest, examples }) {
  if (!waiting) return '';
  const tenants = sinks === 1 && examples[0].tenants_waiting;
  const whose = tenants ? ` of ${count(tenants, 'tenant')}` : '';
  const age = oldest ? `, the oldest for ${duration(oldest)}` : '';
  return ` ${count(waiting, 'hook')}${whose} ${waiting === 1 ? 'is' : 'are'} pending${age}.`;
}

/** @param {SinkGroup} group */
function drainTime({ waiting, delivered_last_minute: rate }) {
  if (!rate) return 'Nothing was delivered in the last minute: check the destination.';
  const estimate = `At ${number(rate)} per minute, the backlog takes ${duration((waiting / rate) * 60_000)} to drain.`;
  return `${estimate} Speed up the destination, or raise the sink's concurrency or rate_limit.`;
}

/** @param {Status} status */
function pausedTenants({ paused_tenants: tenants, paused_tenants_total: total }) {
  if (!total) return null;
  const say = `${count(total, 'tenant')} ${total === 1 ? 'is' : 'are'} paused: ${names(tenants, total)}.`;
  return notice('warn', say, 'Resume with ', command(`tenants resume ${tenants[0]}`), '.');
}

/** @param {Status} status */
function deadLetters({ dead, dead_letters: total }) {
  if (!total) return null;
  const recent = sum(dead) ? `, ${number(sum(dead))} in the last hour` : '';
  const say = `${count(total, 'dead letter')}${recent}.`;
  return notice('warn', say, 'Correct the cause, then ', link('replay or discard them', 'dead'), '.');
}

/** @param {Status} status */
function quarantine({ quarantined: total }) {
  if (!total) return null;
  const dialog = {
    title: 'Release quarantined requests',
    text: 'Verifies them with the current secrets and delivers those that pass. The others stay in quarantine.',
    go: `Verify ${count(total, 'request')}`,
    async run() {
      await request('POST', 'replays', { body: { kind: 'quarantine' } });
      location.hash = url('replays');
    },
  };
  return notice(
    'warn',
    `${count(total, 'request')} failed verification and ${total === 1 ? 'is' : 'are'} quarantined.`,
    ['See ', command('quarantine list'), '. If a secret is wrong, correct it first. '],
    button('Release', () => ask(dialog)),
  );
}

/** @param {string} words */
const command = (words) => h('code', null, `dispatcher ${words}`);

/**
 * "acme and main", or "acme, main and 5 more".
 * @param {string[]} first
 * @param {number} total
 */
function names(first, total) {
  const shown = total > 3 ? [...first.slice(0, 2), `${number(total - 2)} more`] : first;
  return new Intl.ListFormat('en-GB').format(shown);
}

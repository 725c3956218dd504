// @ts-check
// Turns the problems that the server reports into the notices at the top of the dashboard.

/** @import { Problem, Status } from './types.js' */

import { mayOpen } from './access.js';
import { count, h, link, prose } from './parts.js';
import { action } from './sinks.js';

/** @typedef {{ key?: string, level: string, say: string, todo: unknown }} Notice */

const LEVELS = { ok: 'ok', info: 'info', warning: 'warn', critical: 'bad' };

/**
 * One notice for each problem. Its key stays while problems of other kinds come and go.
 * @param {Status} status
 * @param {string} [tenant] The tenant that the status is restricted to. Every link selects it.
 * @returns {Notice[]}
 */
export const problemNotices = (status, tenant) =>
  status.problems.map((problem, index, all) => ({
    key: `${problem.kind} ${index - all.findIndex(({ kind }) => kind === problem.kind)}`,
    level: LEVELS[problem.level],
    say: problem.summary,
    todo: [prose(problem.advice), ' ', nextStep(problem, status, tenant) || (problem.command && h('code', null, problem.command))],
  }));

/**
 * At least one notice, the most urgent first.
 * @param {Status} status
 * @returns {Notice[]}
 */
export function notices(status) {
  const found = problemNotices(status);
  if (status.level !== 'ok' && status.level !== 'info') return found;
  const verdict = status.level === 'ok' ? 'Healthy' : 'No action needed';
  const backlog = status.waiting ? count(status.waiting, 'hook') : 'no hooks';
  const say = `${verdict}: ${count(status.sinks_total, 'sink')}, ${backlog} pending.`;
  return [{ level: LEVELS[status.level], say, todo: null }, ...found];
}

/**
 * @param {Problem} problem
 * @param {Status} status
 * @param {string} [selected]
 */
function nextStep({ kind, level, command, sink, source_id, tenant_id: affected }, status, selected) {
  const tenant = selected ?? affected;
  /** @type {(what: string, view: string, query?: object) => unknown} */
  const show = (what, view, query) => mayOpen(view) && link(`Show ${what}`, view, { tenant: selected, ...query });
  const only = status.sinks.find(({ name }) => name === sink);
  switch (kind) {
    case 'unknown_source':
      // Stray requests need no action, but enqueued hooks do.
      if (level === 'info') return show('the rejections', 'rejected', { source_id });
      return show('the pending hooks', 'hooks', { source_id, tenant, state: 'waiting' });
    case 'rejections':
    case 'unknown_tenant':
      return show('the rejections', 'rejected', { source_id });
    case 'quarantine':
      return show('the quarantine', 'rejected');
    case 'sink_down':
      if (command === 'dispatcher blocked') return show('the blocking hooks', 'blocked', { sink });
      return (only && action('retry', only)) || show('the sinks', 'sinks');
    case 'sink_paused':
      return (only && action('resume', only)) || show('the sinks', 'sinks');
    case 'over_quota':
    case 'shared_sink':
    case 'sink_failing':
    case 'sink_lagging':
      return show('the pending hooks', 'hooks', { sink, tenant, state: 'waiting' });
    case 'sink_limited':
    case 'sink_throttled':
    case 'tenants_failing':
      return show('the affected tenants', 'lanes', { sink });
    case 'replay':
      return show('the replays', 'replays');
    case 'delivery_paused':
      return show('the pending hooks', 'hooks', { state: 'waiting' });
    case 'all_filtered':
      return show('the filtered hooks', 'hooks', { source_id, tenant, state: 'filtered' });
    case 'notification_failing':
      return show('the sinks', 'sinks');
    case 'node_failing':
    case 'rollout':
      return show('the nodes', 'sinks');
    case 'blocked_keys':
      return show('the blocking hooks', 'blocked', { sink });
    case 'dead_letters':
      return show('the dead letters', 'dead');
    case 'broken':
    case 'no_sinks':
    case 'tenant_paused':
      return tenant ? show('the tenant', 'tenant', { tenant }) : show('the tenants', 'tenants');
    default:
      return null;
  }
}

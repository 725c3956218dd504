// @ts-check
// The state of a tenant, derived from its sinks, its pending hooks and the problems that name it.

/** @import { Lane, Problem, Status, Tenant } from './types.js' */

import { h } from './parts.js';

/** In order of urgency. */
const TROUBLES = ['broken', 'down', 'blocked', 'failing', 'throttled', 'paused', 'lagging', 'degraded'];

/** @type {(dot: string, label?: unknown) => unknown[]} */
export const badge = (dot, label = dot) => [h('i', { class: `dot ${dot}` }), label];

/**
 * @param {Pick<Tenant, 'tenant' | 'error' | 'paused'>} record
 * @param {Status | null} status Null if the token cannot read the tenant's status.
 * @param {Lane[]} lanes
 * @param {string[]} [sinkNames] The sinks that the tenant is known to use.
 */
export function tenantState({ tenant, error, paused }, status, lanes, sinkNames = []) {
  if (error) return badge('broken');
  if (paused) return badge('paused');
  if (!status) return badge('info', 'not paused');
  const sinks = status.sinks.filter(({ name, state }) => {
    const isOwn = name.startsWith(`${tenant}:`) || name.startsWith(`${tenant}.`);
    // The other states of a shared sink may be caused by another tenant.
    return isOwn || (sinkNames.includes(name) && ['down', 'paused'].includes(state));
  });
  const parts = [...sinks, ...lanes.filter((lane) => lane.tenant_id === tenant)];
  const states = parts.map(({ state, lagging }) => (lagging ? 'lagging' : state));
  const isNamed = (/** @type {Problem} */ problem) => problem.tenant_id === tenant || problem.tenants?.includes(tenant);
  const problems = status.problems.filter((problem) => problem.level !== 'info' && isNamed(problem));
  if (problems.some(({ kind }) => kind === 'dead_letters')) states.push('degraded');
  const worst = TROUBLES.find((state) => states.includes(state));
  if (worst) return badge(worst, worst === 'degraded' ? 'has dead letters' : `sink ${worst}`);
  return problems.length ? badge('warn', 'needs attention') : badge('info', 'active');
}

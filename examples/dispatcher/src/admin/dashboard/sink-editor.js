// @ts-check
// Adds, swaps and removes a tenant's sinks. A dry run precedes every change.

/** @import { Plugin, Schema, SinkDefinition, SinkEntry, Tenant, TenantChange } from './types.js' */

import { get, send } from './api.js';
import { ask, count, h } from './parts.js';
import { isRedacted, schemaForm } from './schema-form.js';

/** @type {Plugin} */
const CONFIGURED = { kind: 'configured', summary: 'a sink of the configuration file', options: {} };

/**
 * The keys that the host reads, unless the plugin has an option of the same name.
 * @type {Record<string, Schema>}
 */
const HOST_OPTIONS = {
  name: { type: 'string', description: 'Identifies the sink. A sink that keeps its name keeps its pending hooks.' },
  filter: { description: 'Selects the hooks that the sink receives.', examples: [{ event_type: 'order.paid' }] },
};

const CHECKS = {
  ok: { level: 'ok', text: 'the destination is reachable' },
  skipped: { level: 'info', text: 'the options are valid, but the destination was not verified' },
  failed: { level: 'bad', text: 'the check failed' },
};

/** @param {string} tenant */
const pathOf = (tenant) => `tenants/${encodeURIComponent(tenant)}/sinks`;

/** @type {(tenant: string) => Promise<Tenant>} */
export const readTenant = (tenant) =>
  get(pathOf(tenant)).catch((error) => {
    if (error.cause !== 'tenant_not_found') throw error;
    return { tenant, managed_by: 'api', sinks: null, paused: false, error: null, isNew: true };
  });

/**
 * Normalizes the spellings that the API accepts.
 * @param {SinkEntry} entry
 * @returns {SinkDefinition}
 */
export function definitionOf(entry) {
  if (typeof entry === 'string') return { kind: CONFIGURED.kind, name: entry };
  if (entry.kind) return entry;
  const { type = CONFIGURED.kind, ...options } = entry;
  return { ...options, kind: type };
}

/**
 * @param {Tenant} tenant
 * @param {SinkEntry[]} sinks
 * @param {{ dry_run?: boolean }} [query]
 * @returns {Promise<TenantChange>}
 */
async function putSinks(tenant, sinks, query) {
  // The request replaces the whole list, which would undo a change made since the dialog opened.
  const current = await readTenant(tenant.tenant);
  if (JSON.stringify(current.sinks) !== JSON.stringify(tenant.sinks)) {
    throw new Error("The tenant's sinks have changed. Close this dialog and start again.");
  }
  const body = { sinks: sinks.length ? sinks : null, keep_unchanged: isRedacted(sinks) || undefined };
  return send('PUT', pathOf(tenant.tenant), { query, body });
}

/** @param {TenantChange} change */
function report({ checks, warnings, moves }) {
  /** @type {(level: string, ...text: unknown[]) => unknown} */
  const line = (level, ...text) => h('p', null, h('i', { class: `dot ${level}` }), text);
  const backlog = moves.map(({ from, to, outcome, pending, dead_letters: dead, truncated }) => {
    const fate = { moved: `go to ${to.join(', ')}`, filtered: 'be filtered out', dead_lettered: 'be dead-lettered' };
    /** @param {string} text */
    const effect = (text) => line(outcome === 'moved' ? 'info' : 'warn', truncated && 'At least ', text);
    const replayed = outcome === 'dead_lettered' ? 'have no sink' : fate[outcome];
    return [
      (pending > 0 || !dead) && effect(`${count(pending, 'pending hook')} of ${from} will ${fate[outcome]}.`),
      dead ? effect(`${count(dead, 'dead letter')} of ${from} will ${replayed} when replayed.`) : null,
    ];
  });
  return [
    checks.map(({ sink, status, detail }) =>
      line(CHECKS[status].level, `${sink}: ${CHECKS[status].text}`, detail && ` (${detail})`, '.'),
    ),
    warnings.map((warning) => line('warn', warning)),
    backlog.length ? backlog : line('info', 'No pending hooks are affected.'),
  ];
}

/**
 * The form for one plugin. Another plugin than the current one inherits only the host's settings.
 * @param {Plugin[]} plugins
 * @param {string} chosen
 * @param {SinkDefinition} current
 */
function pluginForm(plugins, chosen, { kind, ...values }) {
  /** @param {string} [wanted] */
  const schemaOf = (wanted) => plugins.find((plugin) => plugin.kind === wanted)?.options ?? {};
  if (chosen !== kind) {
    for (const option of Object.keys(schemaOf(kind).properties ?? {})) delete values[option];
  }
  const schema = schemaOf(chosen);
  const properties = { ...HOST_OPTIONS, ...schema.properties };
  return schemaForm({ ...schema, properties, required: ['name', ...(schema.required ?? [])] }, values);
}

/**
 * @param {Tenant} tenant
 * @param {number} [index] The sink to swap. By default, one is added.
 */
export async function editSink(tenant, index = tenant.sinks?.length ?? 0) {
  /** @type {Plugin[]} */
  const plugins = [...(await get('plugins')).entries, CONFIGURED];
  const sinks = tenant.sinks ?? [];
  const current = sinks[index] ? definitionOf(sinks[index]) : {};
  const verb = sinks[index] ? 'Swap' : 'Add';

  const choices = plugins.map(({ kind, summary }) =>
    h('option', { value: kind, selected: kind === current.kind }, `${kind}: ${summary}`),
  );
  const kind = h('select', null, choices);
  let form = pluginForm(plugins, kind.value, current);
  kind.onchange = () => {
    const previous = form.node;
    form = pluginForm(plugins, kind.value, current);
    previous.replaceWith(form.node);
  };

  ask({
    title: `${verb} a sink of ${tenant.tenant}`,
    text: !tenant.sinks && !tenant.isNew && "For this tenant, it replaces the sinks of the configuration file's sources.",
    fields: [h('label', null, 'Plugin', kind), form.node],
    go: 'Test',
    async preview() {
      const changed = sinks.toSpliced(index, 1, { ...form.read(), kind: kind.value });
      const change = await putSinks(tenant, changed, { dry_run: true });
      const danger = change.checks.some(({ status }) => status === 'failed');
      const go = danger ? `${verb} anyway` : `${verb} the sink`;
      return { text: report(change), go, danger, run: () => putSinks(tenant, changed) };
    },
  });
}

/**
 * @param {Tenant} tenant
 * @param {number} index
 */
export async function removeSink(tenant, index) {
  const remaining = [...(tenant.sinks ?? [])];
  const [removed] = remaining.splice(index, 1);
  const change = await putSinks(tenant, remaining, { dry_run: true });
  ask({
    title: `Remove ${definitionOf(removed).name ?? 'a sink'} from ${tenant.tenant}`,
    text: !remaining.length && 'The tenant will use the sinks of each source.',
    fields: report({ ...change, checks: [] }),
    go: 'Remove the sink',
    danger: true,
    run: () => putSinks(tenant, remaining),
  });
}

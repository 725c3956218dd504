// @ts-check
// Adds, edits and removes a tenant's sinks. A dry run precedes every change.

/** @import { BacklogMove, Change, Plugin, Schema, SinkDefinition, SinkEntry, Status, Tenant } from './types.js' */

import { may } from './access.js';
import { get, live, send } from './api.js';
import { ask, count, h, prose } from './parts.js';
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
  ordered: { type: 'boolean', description: 'Strict order: one hook of an ordering key is sent at a time.' },
  ordering_key: { description: 'The field whose values are ordered independently.', examples: [{ json: 'order.id' }] },
  concurrency: { type: ['integer', 'string'], description: 'The limit on requests in flight, or `auto`.' },
  rate_limit: { description: 'The limit on deliveries per second.', examples: [{ rate: 50 }] },
};

export const KEEPS_SECRETS =
  'Stored secrets are kept if only filter, ordered, ordering_key, concurrency or rate_limit changes. ' +
  'For any other change, enter them again.';

const WITHOUT_SINKS =
  'The tenant will use the sinks of each source. If a source has none, its pending and new hooks ' +
  'are not delivered until you add a sink.';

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
    const absent = { tenant, managed_by: 'api', sinks: null, paused: false, error: null };
    if (error.cause === 'tenant_deleted') return { ...absent, error: error.message, removed: true };
    if (error.cause !== 'tenant_not_found') throw error;
    return { ...absent, isNew: true };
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
 * @returns {Promise<Change>}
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

/**
 * Saves the sinks, and shows the warnings that the preview did not have.
 * @param {Tenant} tenant
 * @param {SinkEntry[]} sinks
 * @param {Change} preview
 */
async function saveSinks(tenant, sinks, preview) {
  const { warnings = [] } = await putSinks(tenant, sinks);
  const unseen = warnings.filter((warning) => !preview.warnings?.includes(warning));
  if (unseen.length) ask({ title: 'Saved with warnings', fields: warningLines(unseen), close: 'Close' });
}

/** @type {(level: string, ...text: unknown[]) => unknown} */
const line = (level, ...text) => h('p', null, h('i', { class: `dot ${level}` }), prose(text.filter(Boolean).join('')));

/** @param {string[]} [warnings] */
export const warningLines = (warnings = []) => warnings.map((warning) => line('warn', warning));

/** @param {BacklogMove} move */
function moveLines(move) {
  const { from, to, outcome, pending, dead_letters: dead, truncated } = move;
  /** @type {(name: string, destination?: string | null) => string} */
  const describe = (name, destination) => (destination ? `${name} (${destination})` : name);
  const old = describe(from, move.from_destination);
  const successors = to.map((name, index) => describe(name, move.to_destinations[index])).join(', ');
  // A destination omits what may be secret, such as the path of a URL, so a new one can look the same.
  const moved = successors === old ? 'be sent with its new options' : `go to ${successors}`;
  const fate = { moved, filtered: 'be filtered out', dead_lettered: 'be dead-lettered' };
  /** @param {string} text */
  const effect = (text) => line(outcome === 'moved' ? 'info' : 'warn', truncated && 'At least ', text);
  const replayed = outcome === 'dead_lettered' ? 'have no sink' : fate[outcome];
  return [
    (pending > 0 || !dead) && effect(`${count(pending, 'pending hook')} of ${old} will ${fate[outcome]}.`),
    dead ? effect(`${count(dead, 'dead letter')} of ${old} will ${replayed} when replayed.`) : null,
  ];
}

/** @param {Change} change */
function report({ checks, warnings, moves }) {
  return [
    checks.map(({ sink, status, detail }) =>
      line(CHECKS[status].level, `${sink}: ${CHECKS[status].text}`, detail && ` (${detail})`, '.'),
    ),
    warningLines(warnings),
    moves && (moves.length ? moves.map(moveLines) : line('info', 'No pending hooks are affected.')),
  ];
}

/**
 * Says which pauses outlast a change.
 * @param {string} tenant
 * @param {Change} change
 */
export async function pauseLines(tenant, { checks, moves = [] }) {
  if (!may('metrics:read')) return [];
  /** @type {Status[]} */
  const [own, all] = [await get('sinks', { tenant }), live.state];
  if (own.paused_tenants.includes(tenant)) return [line('info', `The tenant ${tenant} is paused, and stays so until you resume it.`)];

  const known = new Map([...own.sinks, ...(all?.sinks ?? [])].map(({ name, state }) => [name, state]));
  const names = new Set([...checks.map(({ sink }) => sink), ...moves.map(({ from }) => from)]);
  const paused = [...names].filter((name) => known.get(name) === 'paused');
  return paused.map((name) => {
    const successors = moves.filter(({ from }) => from === name).flatMap(({ to }) => to);
    const inUse = successors.find((successor) => successor !== name && known.has(successor));
    return inUse
      ? line('warn', `${name} is paused, and ${inUse} is already in use. The change therefore pauses the whole tenant.`)
      : line('info', `${name} is paused. Its hooks stay pending, also after a swap, until you resume delivery.`);
  });
}

/**
 * Rewords an error of the API for the form that shows the sink with this index.
 * @param {Error} error
 * @param {number} index
 */
export function inFormTerms(error, index) {
  error.message = error.message
    .replace(/sinks\[(\d+)\](\.|: )/g, (_, at) => (Number(at) === index ? '' : `sink ${Number(at) + 1}: `))
    .replace(/contains "REDACTED"[^)]*\)/g, 'Enter this secret again, because another setting has changed.');
  return error;
}

/**
 * The step of a dialog that follows a dry run.
 * @param {Change} change
 * @param {string} verb
 * @param {string} object
 */
export function confirmation(change, verb, object) {
  const danger = change.checks.some(({ status }) => status === 'failed');
  return { text: report(change), go: `${verb} ${danger ? 'anyway' : object}`, danger };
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
  // A sink of the file has its delivery options there.
  const { name: nameOption, filter } = HOST_OPTIONS;
  const hostOptions = chosen === CONFIGURED.kind ? { name: nameOption, filter } : HOST_OPTIONS;
  const properties = { ...hostOptions, ...schema.properties };
  // Naming an unnamed sink would be a change that needs its secrets.
  const name = chosen === kind && values.name === undefined ? [] : ['name'];
  return schemaForm({ ...schema, properties, required: [...name, ...(schema.required ?? [])] }, values);
}

/**
 * The choice of a plugin, with the form for its options.
 * @param {SinkDefinition} current
 */
export async function sinkPicker(current) {
  /** @type {Plugin[]} */
  const plugins = [...(may('routes:read') ? (await get('plugins')).entries : []), CONFIGURED];
  // A token that cannot read the plugins must still be able to keep the current one.
  if (current.kind && !plugins.some(({ kind }) => kind === current.kind)) plugins.push({ kind: current.kind, summary: 'the current plugin', options: {} });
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
  return { fields: [h('label', null, 'Plugin', kind), form.node], read: () => ({ ...form.read(), kind: kind.value }) };
}

/**
 * @param {Tenant} tenant
 * @param {number} [index] The sink to edit. By default, one is added.
 */
export async function editSink(tenant, index = tenant.sinks?.length ?? 0) {
  const sinks = tenant.sinks ?? [];
  const current = sinks[index];
  const picker = await sinkPicker(current ? definitionOf(current) : {});
  ask({
    title: `${current ? 'Edit or swap' : 'Add'} a sink of ${tenant.tenant}`,
    text: [
      !tenant.sinks && !tenant.isNew && "For this tenant, it replaces the sinks of the configuration file's sources.",
      isRedacted(current) && KEEPS_SECRETS,
    ],
    fields: picker.fields,
    go: 'Test',
    async preview() {
      const changed = sinks.toSpliced(index, 1, picker.read());
      const change = await putSinks(tenant, changed, { dry_run: true }).catch((error) => {
        throw inFormTerms(error, index);
      });
      const step = confirmation(change, current ? 'Save' : 'Add', 'the sink');
      const text = [step.text, await pauseLines(tenant.tenant, change)];
      return { ...step, text, run: () => saveSinks(tenant, changed, change) };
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
    text: !remaining.length && WITHOUT_SINKS,
    // The hooks that wait for new sinks do not move, so the lack of moves does not mean that none is affected.
    fields: report({
      ...change,
      checks: [],
      moves: remaining.length || change.moves?.length ? change.moves : undefined,
    }),
    go: 'Remove the sink',
    danger: true,
    run: () => saveSinks(tenant, remaining, change),
  });
}

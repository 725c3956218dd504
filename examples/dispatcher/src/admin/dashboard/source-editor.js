// @ts-check
// Adds, edits and deletes an API-managed source. A dry run precedes every change.

/** @import { Page, SinkEntry, Source, SourceChange, SourceDefinition } from './types.js' */

import { may } from './access.js';
import { get, request, send } from './api.js';
import { NAME_INPUT, ask, count, field, h } from './parts.js';
import { isRedacted } from './schema-form.js';
import {
  KEEPS_SECRETS, confirmation, definitionOf, inFormTerms, pauseLines, readTenant, sinkPicker, warningLines,
} from './sink-editor.js';
import { verificationPicker } from './verification.js';

/** The fields of a stored source that are not part of its definition. */
const DERIVED = ['tenant', 'name', 'source_id', 'ingest_path', 'error', 'warnings'];

/** @param {string} tenant */
const sourcesOf = (tenant) => `tenants/${encodeURIComponent(tenant)}/sources`;

/**
 * Only the id of an API-managed source has a dot, which follows its tenant.
 * @param {string} id
 */
export const ownerOf = (id) => (id.includes('.') ? id.split('.')[0] : null);

/** @param {string} id */
const pathOf = (id) => `${sourcesOf(ownerOf(id) ?? '')}/${encodeURIComponent(id.split('.')[1])}`;

/** @type {(id: string) => Promise<SourceDefinition>} */
const readDefinition = async (id) =>
  Object.fromEntries(Object.entries(await get(pathOf(id))).filter(([key]) => !DERIVED.includes(key)));

/**
 * Returns undefined if the token cannot tell.
 * @param {string} [tenant]
 */
const hasOwnSinks = async (tenant) => (may('routes:read') ? Boolean(tenant && (await readTenant(tenant)).sinks) : undefined);

/**
 * The choice between the tenant's sinks and the source's own, of which the form shows one.
 * @param {SinkEntry[]} sinks
 * @param {number} index
 * @param {boolean} followsTenant
 */
async function routePicker(sinks, index, followsTenant) {
  const sink = await sinkPicker(sinks[index] ? definitionOf(sinks[index]) : { name: 'out' });
  const select = h(
    'select',
    null,
    h('option', { value: 'tenant' }, "The tenant's own sinks"),
    h('option', { value: 'own' }, sinks.length > 1 ? `${sinks.length} sinks for this source alone` : 'A sink for this source alone'),
  );
  const hint = sinks.length > 1 && "This form shows one of them. The tenant's page lists them all.";
  const dependent = h('div', null);
  const form = h('div', null, isRedacted(sinks[index]) && h('p', null, KEEPS_SECRETS), sink.fields);
  const isOwn = () => select.value === 'own';
  select.onchange = () => (isOwn() ? dependent.append(form) : form.remove());

  let isEdited = false;
  /** @param {boolean} follows */
  function suggest(follows) {
    if (isEdited) return;
    select.value = follows ? 'tenant' : 'own';
    select.onchange();
  }
  suggest(followsTenant);
  return {
    fields: h('div', { oninput: () => (isEdited = true) }, field('Deliver to', select, hint), dependent),
    read: () => (isOwn() ? sinks.toSpliced(index, 1, sink.read()) : []),
    suggest,
  };
}

/**
 * The step of a dialog that follows the dry run of a source.
 * @param {{ method: string, path: string, tenant: string, body: SourceDefinition, index: number }} write
 */
async function previewSource({ method, path, tenant, body, index }) {
  const follows = !body.sinks?.length;
  /** @type {SourceChange} */
  const change = await send(method, path, { query: { dry_run: true }, body }).catch(async (error) => {
    if (!follows || !error.message.startsWith('sinks: ') || (await hasOwnSinks(tenant)) !== false) throw inFormTerms(error, index);
    throw new Error(`${tenant} has no sinks of its own. Add one on its page, or choose a sink for this source alone.`);
  });

  const isNew = method === 'POST';
  const step = confirmation(isNew ? { ...change, moves: undefined } : change, isNew ? 'Add' : 'Save', 'the source');
  const note = follows && h('p', null, `The source will use the sinks of ${tenant}, also after a swap.`);
  return { ...step, text: [note, step.text, await pauseLines(tenant, change)] };
}

/** @param {string} [suggested] The tenant. */
export async function addSource(suggested) {
  const [providers, hasSinks] = await Promise.all([get('providers'), hasOwnSinks(suggested)]);
  const route = await routePicker([], 0, hasSinks === true);
  const verification = verificationPicker(providers.entries);
  const name = h('input', NAME_INPUT);
  const tenant = h('input', { ...NAME_INPUT, value: suggested });
  tenant.onchange = async () => tenant.validity.valid && route.suggest((await hasOwnSinks(tenant.value)) === true);

  ask({
    title: 'Add a source',
    fields: [
      field('Tenant', tenant, 'It is created if necessary.'),
      field('Source name', name, 'It becomes part of the URL.'),
      verification.fields,
      route.fields,
    ],
    go: 'Test',
    async preview() {
      const [path, body] = [sourcesOf(tenant.value), { name: name.value, sinks: route.read() }];
      verification.apply(body);
      const run = async () => showCreated(await send('POST', path, { body }));
      return { ...(await previewSource({ method: 'POST', path, tenant: tenant.value, body, index: 0 })), run };
    },
  });
}

/** @param {SourceChange} source */
async function showCreated({ source_id: id, tenant, ingest_path: path, warnings }) {
  // The source exists, so a failure to read its URL must not look like a failure to create it.
  /** @type {Page<Source> | null} */
  const page = await get('sources', { tenant, search: id }).catch(() => null);
  const url = page?.entries.find((source) => source.source_id === id)?.url ?? path;
  ask({
    title: `Source ${id} accepts hooks`,
    text: url ? 'Enter this URL at the sender:' : 'It has no URL. Name it in dispatcher send or dispatch.enqueue.',
    fields: [url && h('pre', { tabindex: 0 }, url), warningLines(warnings)],
    close: 'Close',
  });
}

/**
 * Settings that the form does not show stay as they are.
 * @param {string} id
 * @param {number} [index] The sink that the form shows.
 */
export async function editSource(id, index = 0) {
  const [providers, stored] = await Promise.all([get('providers'), readDefinition(id)]);
  const route = await routePicker(stored.sinks ?? [], index, !stored.sinks?.length);
  const verification = verificationPicker(providers.entries, stored);

  ask({
    title: `Edit the source ${id}`,
    fields: [verification.fields, route.fields],
    go: 'Test',
    async preview() {
      const [path, body] = [pathOf(id), { ...structuredClone(stored), sinks: route.read(), keep_unchanged: true }];
      verification.apply(body);
      async function run() {
        // The request replaces the whole definition, which would undo a change made since the dialog opened.
        if (JSON.stringify(await readDefinition(id)) !== JSON.stringify(stored)) {
          throw new Error('The source has changed. Close this dialog and start again.');
        }
        await request('PUT', path, { body });
      }
      return { ...(await previewSource({ method: 'PUT', path, tenant: ownerOf(id) ?? '', body, index })), run };
    },
  });
}

/** @param {string} id */
export async function deleteSource(id) {
  const withBacklog = { deliveries: 'dead_letter' };
  const preview = await send('DELETE', pathOf(id), { query: { ...withBacklog, dry_run: true } });
  const pending = preview.dead_lettered;
  const backlog = `${preview.truncated ? 'at least ' : ''}${count(pending, 'pending hook')}`;
  ask({
    title: `Delete the source ${id}`,
    text: [
      'Its URL stops accepting hooks, and its secrets are deleted. Remove the webhook at the sender first.',
      pending
        ? `All its pending hooks become dead letters, which only a replay to a target sink sends. It has ${backlog} now.`
        : 'It has no pending hooks.',
    ],
    fields: warningLines(preview.warnings),
    go: 'Delete the source',
    danger: true,
    // If the preview showed no backlog, a new one must prevent the deletion.
    run: () => request('DELETE', pathOf(id), { query: pending ? withBacklog : {} }),
  });
}

// @ts-check
// Creates an API-managed source, which uses its tenant's sinks or one of its own. A dry run precedes the change.

/** @import { Page, Provider, Source, SourceChange } from './types.js' */

import { get, send } from './api.js';
import { NAME_INPUT, ask, h } from './parts.js';
import { confirmation, sinkPicker, warningLines } from './sink-editor.js';

/** The values of `verify.type` that need no provider. */
const WITHOUT_PROVIDER = { none: 'accept every request', internal: 'no URL, for send and enqueue' };
const SECRET_INPUT = { type: 'password', autocomplete: 'new-password' };

/** @type {Record<string, { label: string, help: string }>} */
const CREDENTIALS = {
  secret: { label: 'Signing secret', help: "The secret or token in the provider's webhook settings." },
  public_key: { label: 'Public key', help: "The verification key in the provider's webhook settings." },
  verify_token: { label: 'Verify token', help: 'The token that the provider presents when it verifies the URL.' },
};

/**
 * @param {string} label
 * @param {HTMLInputElement} input
 * @param {string} [help]
 */
function field(label, input, help) {
  input.id = `source-${input.name}`;
  return h('div', { class: 'field' }, h('label', { for: input.id }, label), input, help && h('small', null, help));
}

/** @param {Provider} provider */
function verificationFields({ requires }) {
  const credentials = requires.map((name) => {
    const props = { name, required: true, spellcheck: 'false' };
    const input = name === 'public_key' ? h('textarea', props) : h('input', { ...props, ...SECRET_INPUT });
    return field(CREDENTIALS[name].label, input, CREDENTIALS[name].help);
  });
  const onFailure = h(
    'select',
    { name: 'on_verify_failure' },
    h('option', { value: 'reject' }, 'Reject the request'),
    h('option', { value: 'quarantine' }, 'Quarantine it, to verify it again later'),
  );
  return [credentials, field('If verification fails', onFailure)];
}

/** @param {Provider[]} providers */
function providerFields(providers) {
  const select = h(
    'select',
    { name: 'provider', required: true },
    h('option', { value: '' }, 'Select …'),
    providers.map(({ name }) => h('option', { value: name }, name)),
    Object.entries(WITHOUT_PROVIDER).map(([type, meaning]) => h('option', { value: type }, `${type}: ${meaning}`)),
  );
  const dependent = h('div', null);
  select.onchange = () => {
    const provider = providers.find(({ name }) => name === select.value);
    dependent.replaceChildren(h('div', null, provider && verificationFields(provider)));
  };
  return [field('Provider', select), dependent];
}

/** The choice between the tenant's sinks and a sink for this source alone. */
async function routePicker() {
  const sink = await sinkPicker({ name: 'out' });
  const select = h(
    'select',
    { name: 'sinks' },
    h('option', { value: 'tenant' }, "The tenant's own sinks"),
    h('option', { value: 'own' }, 'A sink for this source alone'),
  );
  const [dependent, form] = [h('div', null), h('div', null, sink.fields)];
  const isOwn = () => select.value === 'own';
  select.onchange = () => (isOwn() ? dependent.append(form) : form.remove());
  return { fields: [field('Deliver to', select), dependent], read: () => (isOwn() ? [sink.read()] : []) };
}

/** @param {string} [tenant] The suggested tenant. */
export async function addSource(tenant) {
  const [providers, route] = await Promise.all([get('providers'), routePicker()]);
  ask({
    title: 'Add a source',
    fields: [
      field('Tenant', h('input', { ...NAME_INPUT, name: 'tenant', value: tenant }), 'It is created if necessary.'),
      field('Source name', h('input', { ...NAME_INPUT, name: 'name' }), 'It becomes part of the URL.'),
      providerFields(providers.entries),
      route.fields,
    ],
    go: 'Test',
    async preview(form) {
      const { tenant: owner, provider, ...keys } = Object.fromEntries(new FormData(form));
      const path = `tenants/${encodeURIComponent(String(owner))}/sources`;
      const verification = String(provider) in WITHOUT_PROVIDER ? { verify: { type: provider } } : { provider };
      const body = { ...keys, ...verification, sinks: route.read() };
      /** @type {SourceChange} */
      const change = await send('POST', path, { query: { dry_run: true }, body });
      const run = async () => showCreated(await send('POST', path, { body }));
      const step = confirmation({ ...change, moves: undefined }, 'Add', 'the source');
      const follows = !body.sinks.length && h('p', null, `The source will use the sinks of ${owner}, also after a swap.`);
      return { ...step, text: [follows, step.text], run };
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

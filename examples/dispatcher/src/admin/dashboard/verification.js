// @ts-check
// The part of a source's form that says how its requests are verified.

/** @import { Provider, SourceDefinition } from './types.js' */

import { field, h } from './parts.js';
import { isRedacted } from './schema-form.js';

/** The values of `verify.type` that need no provider. */
const WITHOUT_PROVIDER = { none: 'accept every request', internal: 'no URL, for send and enqueue' };
const SECRET_INPUT = { type: 'password', autocomplete: 'new-password' };
const UNCHANGED = 'unchanged';
const KEEPS_SECRET = 'Leave it empty to keep it. Enter it again if anything but the sink changes.';
const ROTATION = 'For a rotation. What you enter replaces all stored secrets, so repeat each one that is still in use.';

/** @type {Record<string, { label: string, help: string }>} */
const CREDENTIALS = {
  secret: { label: 'Signing secret', help: "The secret or token in the provider's webhook settings." },
  public_key: { label: 'Public key', help: "The verification key in the provider's webhook settings." },
  verify_token: { label: 'Verify token', help: 'The token that the provider presents when it verifies the URL.' },
};

/** @typedef {{ fields: unknown, apply: (definition: SourceDefinition) => void }} Part */

/** @param {string} name */
const credentialInput = (name) =>
  name === 'public_key' ? h('textarea', { spellcheck: 'false' }) : h('input', SECRET_INPUT);

/**
 * @param {string} [current]
 * @returns {Part}
 */
function failureChoice(current = 'reject') {
  const meanings = { reject: 'Reject the request', quarantine: 'Quarantine it, to verify it again later' };
  const choices = Object.entries({ [current]: current, ...meanings });
  const select = h('select', null, choices.map(([value, text]) => h('option', { value, selected: value === current }, text)));
  return {
    fields: field('If verification fails', select),
    apply: (definition) => select.value !== current && (definition.on_verify_failure = select.value),
  };
}

/**
 * A field for each credential in a stored definition, however deeply it is nested.
 * @param {Record<string, any>} table
 * @param {string[]} path
 * @returns {Part[]}
 */
const storedCredentials = (table, path = []) =>
  Object.entries(table).flatMap(([name, value]) => {
    if (name === 'sinks') return [];
    if (value?.constructor === Object) return storedCredentials(value, [...path, name]);
    if (typeof value !== 'string' || !(isRedacted(value) || name in CREDENTIALS)) return [];

    const input = credentialInput(name);
    const label = CREDENTIALS[name]?.label ?? [...path, name].join('.');
    // The API does not tell how many secrets are stored.
    const second = name === 'secret' && credentialInput(name);
    /** @param {Record<string, any>} definition */
    function apply(definition) {
      if (second?.value && !input.value) throw new Error(`Enter the ${label.toLowerCase()} too.`);
      const entered = second?.value ? [input.value, second.value] : input.value;
      if (entered) path.reduce((inner, key) => inner[key], definition)[name] = entered;
    }
    return [{ fields: [field(label, input, KEEPS_SECRET), second && field('Second secret', second, ROTATION)], apply }];
  });

/**
 * The parts that replace a definition's verification.
 * @param {string} name
 * @param {string[]} [requires] The credentials, if it is a provider.
 * @returns {Part[]}
 */
function newVerification(name, requires) {
  /** @param {SourceDefinition} definition */
  function apply(definition) {
    // With a provider, `verify` has overrides of its settings.
    if (definition.provider !== name) delete definition.verify;
    for (const key of ['provider', ...Object.keys(CREDENTIALS)]) delete definition[key];
    if (!requires) delete definition.on_verify_failure;
    Object.assign(definition, requires ? { provider: name } : { verify: { type: name } });
  }
  const credentials = (requires ?? []).map((key) => {
    const input = Object.assign(credentialInput(key), { required: true });
    const apply = (/** @type {SourceDefinition} */ definition) => (definition[key] = input.value);
    return { fields: field(CREDENTIALS[key].label, input, CREDENTIALS[key].help), apply };
  });
  return [{ fields: null, apply }, ...credentials];
}

/**
 * @param {Provider[]} providers
 * @param {SourceDefinition} [stored] The definition that is being edited.
 * @returns {Part}
 */
export function verificationPicker(providers, stored) {
  const current = stored?.provider ?? stored?.verify?.type ?? 'custom';
  const select = h(
    'select',
    { required: true },
    stored ? h('option', { value: UNCHANGED }, `${current} (unchanged)`) : h('option', { value: '' }, 'Select …'),
    providers.map(({ name }) => h('option', { value: name }, name)),
    Object.entries(WITHOUT_PROVIDER).map(([type, meaning]) => h('option', { value: type }, `${type}: ${meaning}`)),
  );
  const dependent = h('div', null);
  /** @type {Part[]} */
  let parts;

  function show() {
    const kept = select.value === UNCHANGED && stored;
    const provider = providers.find(({ name }) => name === select.value);
    parts = kept ? storedCredentials(kept) : newVerification(select.value, provider?.requires);
    if (kept ? !(current in WITHOUT_PROVIDER) : provider) parts.push(failureChoice(stored?.on_verify_failure));
    dependent.replaceChildren(h('div', null, parts.map(({ fields }) => fields)));
  }
  select.onchange = show;
  show();
  return {
    fields: [field('Provider', select), dependent],
    apply: (definition) => parts.forEach(({ apply }) => apply(definition)),
  };
}

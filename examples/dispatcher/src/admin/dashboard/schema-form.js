// @ts-check
// Builds a form from the JSON Schema of a plugin's options. The server validates the result.

/** @import { Schema } from './types.js' */

import { h, prose } from './parts.js';

/** @typedef {Record<string, unknown>} Values */
/** @typedef {{ node: HTMLElement, read: () => unknown }} Field `read` returns undefined for an empty field. */
/**
 * @typedef {object} Control
 * @property {HTMLInputElement} input
 * @property {(value: unknown) => string} format
 * @property {(text: string) => unknown} parse
 * @property {string} [hint]
 */

/** Recursive schemas end in a JSON field at this depth. */
const MAX_DEPTH = 3;

/** @param {unknown} value */
export const isRedacted = (value) => JSON.stringify(value ?? null).includes('REDACTED');

/**
 * Follows references, and takes the first alternative that is not null.
 * @param {Schema} schema
 * @param {Schema} root
 * @returns {Schema}
 */
function resolve({ $ref, anyOf, ...own }, root) {
  const inner = $ref ? root.$defs?.[$ref.replace('#/$defs/', '')] : anyOf?.find(({ type }) => type !== 'null');
  const merged = { ...(inner && resolve(inner, root)), ...own };
  const types = [merged.type].flat().filter((type) => type !== 'null');
  return { ...merged, type: types.join() === 'integer,string' ? 'integer or word' : types[0] };
}

/**
 * @param {Schema} schema
 * @returns {Control}
 */
function control(schema) {
  const constants = schema.oneOf?.every((choice) => 'const' in choice) && schema.oneOf.map((choice) => choice.const);
  const choices = schema.type === 'boolean' ? [true, false] : (schema.enum ?? constants);
  if (choices) {
    const options = choices.map((choice) => choice !== null && h('option', null, String(choice)));
    const input = h('select', null, h('option', { value: '' }, 'default'), options);
    return { input, format: String, parse: (text) => choices.find((choice) => String(choice) === text) };
  }
  if (schema.type === 'integer' || schema.type === 'number') {
    const step = schema.type === 'integer' ? 1 : 'any';
    const input = h('input', { type: 'number', min: schema.minimum, max: schema.maximum, step });
    return { input, format: String, parse: Number };
  }
  if (schema.type === 'integer or word') {
    const input = h('input', { autocomplete: 'off' });
    return { input, format: String, parse: (text) => (/^\d+$/.test(text) ? Number(text) : text) };
  }
  if (schema.type === 'string') {
    const isMasked = schema.writeOnly && !schema['x-destination'];
    const input = h('input', isMasked ? { type: 'password', autocomplete: 'new-password' } : { autocomplete: 'off' });
    return { input, format: String, parse: String };
  }
  if (schema.items?.type === 'string') {
    return {
      input: h('textarea'),
      format: (value) => [value].flat().join('\n'),
      parse: (text) => text.trim().split(/\s*\n\s*/),
      hint: 'One per line.',
    };
  }
  return { input: h('textarea'), format: JSON.stringify, parse: JSON.parse, hint: 'Enter JSON.' };
}

/**
 * @param {string} name
 * @param {Schema} schema
 * @param {unknown} value
 * @param {boolean} isRequired
 * @returns {Field}
 */
function field(name, schema, value, isRequired) {
  const { input, format, parse, hint } = control(schema);
  const isSecret = isRedacted(value);
  Object.assign(input, { id: `option-${name}`, required: isRequired && !isSecret, spellcheck: false });
  input.setAttribute('aria-describedby', `help-${name}`);
  if (schema.examples) input.placeholder = format(schema.examples[0]);
  if (isSecret) input.placeholder = 'Stored secret: enter it again if the destination changes';
  else if (value != null) input.value = format(value);
  const initial = input.value;

  // An empty field keeps a stored secret, so removing one is a separate choice.
  const drop = h('input', { type: 'checkbox', onchange: () => (input.disabled = drop.checked) });
  return {
    node: h(
      'div',
      { class: 'field' },
      h('label', { for: input.id }, name),
      input,
      isSecret && !isRequired && h('label', { class: 'check' }, drop, `Remove ${name}`),
      h('small', { id: `help-${name}` }, prose(schema.description ?? ''), ' ', hint),
    ),
    read() {
      if (input.disabled) return undefined;
      if (input.value === initial) return value;
      try {
        return input.value === '' ? undefined : parse(input.value);
      } catch (cause) {
        throw new Error(`${name}: expected JSON.`, { cause });
      }
    },
  };
}

/**
 * Shows required and set options, and folds the others. Values that the schema does not describe
 * get a JSON field, so none is lost.
 * @param {Schema} schema
 * @param {Values} values
 * @param {Schema} root
 * @param {string[]} path
 * @returns {{ node: HTMLElement, read: () => Values | undefined }}
 */
export function schemaForm(schema, values, root = schema, path = []) {
  const required = schema.required ?? [];
  const names = new Set([...required, ...Object.keys(schema.properties ?? {}), ...Object.keys(values)]);
  const fields = [...names].map((name) => {
    const option = resolve(schema.properties?.[name] ?? {}, root);
    const value = values[name];
    const inner = [...path, name];
    const isGroup = option.properties && typeof value !== 'string' && inner.length < MAX_DEPTH;
    const built = isGroup
      ? schemaForm(option, /** @type {Values} */ (value ?? {}), root, inner)
      : field(inner.join('.'), option, value, !path.length && required.includes(name));
    return { ...built, name, isFolded: !path.length && !required.includes(name) && value === undefined };
  });
  const shown = fields.filter(({ isFolded }) => !isFolded).map(({ node }) => node);
  const folded = fields.filter(({ isFolded }) => isFolded).map(({ node }) => node);
  const more = h('details', null, h('summary', null, 'More options'), folded);
  // The browser can only report an invalid field that is visible.
  more.addEventListener('invalid', () => (more.open = true), true);
  return {
    node: h('div', null, shown, folded.length > 0 && more),
    read() {
      const entries = fields.map(({ name, read }) => [name, read()]).filter(([, value]) => value !== undefined);
      return entries.length ? Object.fromEntries(entries) : undefined;
    },
  };
}

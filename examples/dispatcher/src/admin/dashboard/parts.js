// What the views share: elements, numbers and times as people write them, tables, charts, dialogs.

import { mayOpen } from './access.js';

const HANDLERS = ['onclick', 'onsubmit', 'onchange', 'oninput'];

/** Spells out control characters and direction overrides, which could hide or reorder text. */
export const visible = (text) =>
  text.replace(
    /(?![\t\n\r])[\p{Cc}\u202a-\u202e\u2066-\u2069]/gu,
    (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`,
  );

/** Makes an element; SVG tags have the prefix `svg:`. Strings among the children become text, never markup. */
export function h(tag, props, ...children) {
  const node = tag.startsWith('svg')
    ? document.createElementNS('http://www.w3.org/2000/svg', tag.replace('svg:', ''))
    : document.createElement(tag);
  for (const [name, value] of Object.entries(props ?? {})) {
    if (HANDLERS.includes(name)) node[name] = value;
    else if (value != null && value !== false) node.setAttribute(name, value);
  }
  const present = children.flat(Infinity).filter((child) => child != null && child !== false);
  node.append(...present.map((child) => (typeof child === 'string' ? visible(child) : child)));
  return node;
}

/**
 * Makes `parent` hold these nodes and changes only what differs, so that focus, selection and scroll
 * positions stay. A node with `data-key` is found again wherever it stood.
 */
export function draw(parent, ...nodes) {
  const focused = document.activeElement;
  fill(parent, h('div', null, nodes));
  if (focused !== document.activeElement) (focused.isConnected ? focused : parent).focus({ preventScroll: true });
}

function fill(parent, fresh) {
  const keyed = new Map();
  for (const child of parent.children) keyed.set(child.dataset.key, child);
  let at = parent.firstChild;
  for (const next of [...fresh.childNodes]) {
    const key = next.dataset?.key;
    const old = key ? keyed.get(key) : at;
    if (old?.nodeName !== next.nodeName || old.dataset?.key !== key) {
      parent.insertBefore(built(next), at);
      continue;
    }
    if (old === at) at = at.nextSibling;
    else parent.insertBefore(old, at);
    if (!next.build || next.dataset.version !== old.dataset.version) update(old, next.build?.() ?? next);
  }
  while (at) {
    const gone = at;
    at = at.nextSibling;
    gone.remove();
  }
}

/** Replaces the placeholders that `table` makes for rows with a version. */
function built(node) {
  for (const row of node.querySelectorAll?.('[data-version]') ?? []) row.replaceWith(row.build());
  return node.build?.() ?? node;
}

function update(old, next) {
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== next.data) old.data = next.data;
    return;
  }
  const hasNewValue = old.getAttribute('value') !== next.getAttribute('value');
  for (const { name } of [...old.attributes]) {
    // Whether <details> is open is the reader's choice.
    if (name !== 'open' && !next.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  for (const name of HANDLERS) if (old[name] !== next[name]) old[name] = next[name];
  fill(old, next);
  // A search field applies as the user types, so its own value is the newest.
  const isTyping = old === document.activeElement && old.type === 'search';
  if (old.matches('input, select') && hasNewValue && !isTyping) {
    old.value = next.value;
    old.setCustomValidity('');
  }
}

/** 3,210 */
export const number = new Intl.NumberFormat('en').format;

/** 1 hook, 3,210 hooks */
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? '' : 's'}`;

/** 0.2 s, 40 s, 14 min, 2 h, 3 d */
export function duration(ms) {
  const seconds = ms / 1000;
  if (seconds < 9.95) return `${Math.max(0.1, seconds).toFixed(1)} s`;
  if (seconds < 99.5) return `${Math.round(seconds)} s`;
  if (seconds < 99.5 * 60) return `${Math.round(seconds / 60)} min`;
  if (seconds < 47.5 * 3600) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} d`;
}

/** 296 bytes, 2.4 KB, 1.2 MB */
export function size(bytes) {
  if (bytes < 1000) return count(bytes, 'byte');
  return bytes < 999_950 ? `${(bytes / 1000).toFixed(1)} KB` : `${(bytes / 1e6).toFixed(1)} MB`;
}

/** Local time, with the day unless it is today; UTC in the tooltip. */
export function time(ms) {
  const at = new Date(ms);
  // Older releases stored any number as a time.
  if (!(at.getFullYear() <= 9999)) return String(ms);
  const today = at.toDateString() === new Date().toDateString();
  const day = today ? '' : `${at.toLocaleDateString('en-GB', { day: 'numeric', month: 'short' })} `;
  const iso = at.toISOString();
  const title = `${iso.replace('T', ' ').replace('Z', '')} UTC`;
  return h('time', { datetime: iso, title }, day + at.toLocaleTimeString('en-GB'));
}

/** `sqs hooks (us-east-1)`, or `https://example.com`, whose scheme already names the plugin. */
export const destination = ({ kind, to }) => (to.startsWith(kind) && to.includes('://') ? to : `${kind} ${to}`);

export const sum = (values) => values.reduce((total, value) => total + value, 0);

/** With a capital letter and a full stop. */
export const sentence = (text) =>
  prose((/^https?:/.test(text) ? text : text[0].toUpperCase() + text.slice(1)) + (/[.!?]$/.test(text) ? '' : '.'));

const given = (values) => Object.entries(values).filter(([, value]) => value != null && value !== '');

/** `?sink=acme` of what is given, or nothing. */
export const search = (query = {}) => (given(query).length ? `?${new URLSearchParams(given(query))}` : '');

/** `#hooks?sink=acme`: a view is a URL with its filters. */
export const url = (view, query) => `#${view}${search(query)}`;

/** Plain text if the token cannot open the view. */
export const link = (text, view, query) => (mayOpen(view) ? h('a', { href: url(view, query) }, text) : text);

/** Opens a view at once, so that the rest of the current click cannot act on the previous one. */
export function navigate(target, { replace = false } = {}) {
  history[replace || target === location.hash ? 'replaceState' : 'pushState'](null, '', target);
  dispatchEvent(new Event('hashchange'));
}

const working = new WeakSet();

/** A button that ignores further clicks until its action has finished, or opened its dialog. */
export function button(text, action, label) {
  async function onclick({ currentTarget: node }) {
    if (working.has(node)) return;
    working.add(node);
    const origin = location.hash;
    try {
      await action();
      // The dialog is about the view that the reader has left meanwhile.
      if (location.hash !== origin) document.querySelector('dialog')?.close();
    } finally {
      working.delete(node);
    }
  }
  return h('button', { onclick, 'aria-label': label }, text);
}

/** A text of the server, whose backticks mark code. */
export const prose = (text) => text.split(/`([^`]+)`/).map((part, at) => (at % 2 ? h('code', null, part) : part));

let lastId = 0;

/** A control of a form, with its label and its help. */
export function field(label, input, help) {
  input.id = `field-${++lastId}`;
  return h('div', { class: 'field' }, h('label', { for: input.id }, label), input, help && h('small', null, help));
}

export const empty = (...text) => h('p', { class: 'quiet' }, text);

/** A list of the values that are present, by name. */
export function facts(all) {
  const known = Object.entries(all).filter(([, value]) => value);
  const items = known.map(([name, value]) => h('div', null, h('dt', null, name), h('dd', null, value)));
  return h('dl', null, items);
}

/** The attributes of an input for the name of a tenant or source. */
export const NAME_INPUT = { required: true, pattern: '[\\w\\-]{1,64}', title: '1 to 64 letters, digits, _ or -' };

/** A longer text may wrap if its table needs the room. */
const MAX_UNBROKEN = 20;

/**
 * A table of rows `{ key, is, cells }`. A row `{ key, version, build }` is built only if it is not drawn in that version.
 * `columns` has the class of each column by its heading. A row with `note` has one cell for all columns.
 */
export function table(caption, columns, rows) {
  const names = Object.keys(columns);
  const cell = (content, at) => {
    const none = content === '0' || content === '–' || content === '';
    const props = { class: `${columns[names[at]]}${none ? ' none' : ''}`, 'data-name': names[at] };
    const node = at || none ? h('td', props, content) : h('th', { scope: 'row', ...props }, content);
    node.classList.toggle('long', node.textContent.length > MAX_UNBROKEN);
    if (node.matches('.text.long')) node.title = node.textContent;
    return node;
  };
  const headings = names.map((name) => h('th', { scope: 'col', class: columns[name] }, name));
  const tableRow = ({ key, version, build, is, cells, note }) => {
    const props = { 'data-key': key, 'data-version': version, class: is };
    if (build) return Object.assign(h('tr', props), { build: () => tableRow({ ...build(), version }) });
    return h('tr', props, note ? h('td', { colspan: names.length }, note) : cells.map(cell));
  };
  const body = rows.map(tableRow);
  return h(
    'table',
    null,
    h('caption', { class: 'hidden' }, caption),
    h('thead', null, h('tr', null, headings)),
    h('tbody', null, body),
  );
}

/** Bars of counts a minute, oldest first; the last minute still runs. Hovering shows the values. */
export function spark(values, what) {
  const most = Math.max(...values, 1);
  const bar = (value, at) => (value ? `M${at * 2 + 1} 20v${-Math.max(1, (value / most) * 19)}` : '');
  const bars = values.map(bar);
  return h(
    'svg',
    {
      class: 'spark',
      viewBox: `0 0 ${values.length * 2} 20`,
      preserveAspectRatio: 'none',
      role: 'img',
      'aria-label': `${number(sum(values))} ${what} in the last hour`,
      'data-values': values.join(' '),
      'data-what': what,
    },
    h('svg:path', { class: 'base', d: `M0 20h${values.length * 2}` }),
    h('svg:path', { d: bars.slice(0, -1).join('') }),
    h('svg:path', { class: 'running', d: bars.at(-1) }),
  );
}

const tip = h('div', { class: 'tip', hidden: true });
document.body.append(tip);
document.addEventListener('pointermove', ({ target, clientX }) => {
  const chart = target.closest('.spark');
  tip.hidden = !chart;
  if (!chart) return;
  const values = chart.dataset.values.split(' ');
  const { left, width, bottom } = chart.getBoundingClientRect();
  const at = Math.min(Math.max(Math.floor(((clientX - left) / width) * values.length), 0), values.length - 1);
  const minute = new Date(Date.now() - (values.length - 1 - at) * 60_000).toTimeString().slice(0, 5);
  tip.textContent = `${minute}  ${number(+values[at])} ${chart.dataset.what}`;
  tip.style.left = `${Math.min(clientX + 12, innerWidth - tip.offsetWidth - 8)}px`;
  tip.style.top = `${bottom + 4}px`;
});

const ARROWS = { ArrowUp: [0, -1], ArrowDown: [0, 1], ArrowLeft: [-1, 0], ArrowRight: [1, 0] };

// `/` goes to the search box, the arrow keys from link to link in a table.
document.addEventListener('keydown', (event) => {
  const { key, target } = event;
  if (event.ctrlKey || event.metaKey || event.altKey || target.closest('input, select, dialog')) return;
  const row = target.closest('tbody tr');
  let next;
  if (key === '/') next = document.querySelector('#search input');
  if (ARROWS[key] && row) {
    const [x, y] = ARROWS[key];
    const stops = (row) => [...(row?.querySelectorAll('a, button') ?? [])];
    const rows = [...row.parentElement.querySelectorAll('tr:not(.excerpt)')];
    const there = stops(rows[rows.indexOf(row) + y]);
    next = there[stops(row).indexOf(target) + x] ?? (y ? there.at(-1) : null);
  }
  if (!next) return;
  event.preventDefault();
  next.focus();
});

/**
 * Opens a dialog with a paragraph for each text. `run(values, progress, signal)` does what the button
 * says: the dialog shows its progress and can stop it, closes when it has succeeded, and says why it
 * has not. With `preview`, the first submission only describes the action and a second one runs it.
 * @typedef {(values: object, progress: (text: string) => void, signal: AbortSignal) => unknown} Run
 * @typedef {{ text?: unknown, go?: string, run?: Run, danger?: boolean }} Step
 * @param {Step & { title: string, fields?: unknown, close?: string | null,
 *   preview?: (form: HTMLFormElement) => Promise<Step> }} options
 */
export function ask({ title, text, fields, go, run, preview, close = 'Cancel', danger }) {
  const stop = new AbortController();
  const status = h('div', { role: 'status' });
  // The second half of a double click must not confirm a preview.
  const onclick = (event) => {
    if (event.detail > 1) event.preventDefault();
  };
  const start = go && h('button', { onclick, autofocus: !fields && !danger });
  const progress = (message) => draw(status, message);
  let step;
  const enter = (next) => {
    step = next;
    if (start) Object.assign(start, { textContent: step.go, className: step.danger ? 'danger' : 'primary' });
    progress(step.text);
  };
  const reset = () => enter({ go, run, danger });
  reset();
  const onsubmit = async (event) => {
    event.preventDefault();
    start.disabled = true;
    progress('Working …');
    const submitted = step;
    try {
      if (step.run) {
        await step.run(Object.fromEntries(new FormData(form)), progress, stop.signal);
        return dialog.close();
      }
      const next = await preview(form);
      // An edit in the meantime has made the preview obsolete.
      if (step === submitted) enter(next);
    } catch (error) {
      progress(h('p', { class: 'bad error' }, prose(error.message)));
    }
    start.disabled = false;
    (step.danger ? leave : start).focus();
  };
  const paragraphs = [text ?? []].flat().map((part) => part && h('p', null, typeof part === 'string' ? prose(part) : part));
  const leave = close && h('button', { type: 'button', autofocus: danger, onclick: () => dialog.close() }, close);
  const form = h(
    'form',
    { onsubmit, oninput: reset },
    h('h2', null, title),
    paragraphs,
    fields,
    h('footer', null, status, h('div', { class: 'buttons' }, start, leave)),
  );
  const dialog = h('dialog', { 'aria-label': title }, form);
  dialog.addEventListener('close', () => {
    stop.abort();
    dialog.remove();
  });
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

/** Shows a shell command, and copies it where the browser allows that. */
export async function showCommand(title, command, note) {
  const copied = navigator.clipboard?.writeText(command).then(() => 'Copied to the clipboard.');
  ask({ title, text: [note, await copied?.catch(() => null)], fields: h('pre', { tabindex: 0 }, command), close: 'Close' });
}

const CLASSES = {
  config: 'This is a configuration error. Until it is corrected, hooks for this sink stay pending or become dead letters.',
  permanent: 'The destination cannot accept this hook. Other hooks are not affected.',
  retry_after: 'The destination is throttling requests. The hook is retried, by default for 24 hours.',
  transient: 'This error may be temporary. The hook is retried, by default for 24 hours.',
};

const OUTCOMES = {
  not_stored: 'The destination did not take the hook.',
  unknown: 'The destination may have stored the hook, so a retry can create a duplicate.',
};

/** An error code, which opens its words: what to do, and whether the destination may have the hook. */
export function errorCode({ code, reason, class: kind, outcome, since = null, at, hook = null }) {
  const text = [
    h('span', null, sentence(reason)),
    CLASSES[kind],
    OUTCOMES[outcome],
    since && h('span', null, 'Since ', time(since), ', last at ', time(at), '.'),
    hook && link('Show an affected hook', 'hook', { id: hook }),
  ];
  return h('button', { class: 'code', onclick: () => ask({ title: code, text, close: 'Close' }) }, code);
}

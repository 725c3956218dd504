// What the views share: elements, numbers and times as people write them, tables, charts, dialogs.

const HANDLERS = ['onclick', 'onsubmit', 'onchange', 'oninput'];

/** Makes an element. Strings among the children become text, never markup. */
export function h(tag, props, ...children) {
  const svg = tag === 'svg' || tag === 'path';
  const node = svg ? document.createElementNS('http://www.w3.org/2000/svg', tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(props ?? {})) {
    if (HANDLERS.includes(name)) node[name] = value;
    else if (value != null && value !== false) node.setAttribute(name, value);
  }
  node.append(...children.flat(Infinity).filter((child) => child != null && child !== false));
  return node;
}

/**
 * Makes `parent` hold these nodes and changes only what differs, so that focus, selection and scroll
 * positions stay. A node with `data-key` is found again wherever it stood, and kept as it is if the
 * new one has `data-same`.
 */
export function draw(parent, ...nodes) {
  const focused = document.activeElement;
  fill(parent, h('div', null, nodes));
  if (focused !== document.activeElement && focused.isConnected) focused.focus({ preventScroll: true });
}

function fill(parent, fresh) {
  const keyed = new Map();
  for (const child of parent.children) keyed.set(child.dataset.key, child);
  let at = parent.firstChild;
  for (const next of [...fresh.childNodes]) {
    const key = next.dataset?.key;
    const old = key ? keyed.get(key) : at;
    if (old?.nodeName !== next.nodeName || old.dataset?.key !== key) {
      parent.insertBefore(next, at);
      continue;
    }
    if (old === at) at = at.nextSibling;
    else parent.insertBefore(old, at);
    if (!next.dataset?.same) update(old, next);
  }
  while (at) {
    const gone = at;
    at = at.nextSibling;
    gone.remove();
  }
}

function update(old, next) {
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== next.data) old.data = next.data;
    return;
  }
  for (const { name } of [...old.attributes]) {
    // Whether <details> is open is the reader's choice.
    if (name !== 'open' && !next.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  for (const name of HANDLERS) if (old[name] !== next[name]) old[name] = next[name];
  fill(old, next);
  if (old.matches('input, select') && old !== document.activeElement) old.value = next.value;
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

export const sum = (values) => values.reduce((total, value) => total + value, 0);

/** With a capital letter and a full stop. */
export const sentence = (text) =>
  (/^https?:/.test(text) ? text : text[0].toUpperCase() + text.slice(1)) + (/[.!?]$/.test(text) ? '' : '.');

const given = (values) => Object.entries(values).filter(([, value]) => value != null && value !== '');

/** `?sink=acme` of what is given, or nothing. */
export const search = (query = {}) => (given(query).length ? `?${new URLSearchParams(given(query))}` : '');

/** `#hooks?sink=acme`: a view is a URL with its filters. */
export const url = (view, query) => `#${view}${search(query)}`;

export const link = (text, view, query) => h('a', { href: url(view, query) }, text);

export const button = (text, onclick, label) => h('button', { onclick, 'aria-label': label }, text);

export const empty = (...text) => h('p', { class: 'quiet' }, text);

/**
 * A table of rows `{ key, is, cells }`, or `{ key, same: true }` for one that stays as it is drawn.
 * `columns` has the class of each column by its heading.
 */
export function table(caption, columns, rows) {
  const names = Object.keys(columns);
  const cell = (content, at) => {
    const none = content === '0' || content === '–' || content === '';
    const props = { class: `${columns[names[at]]}${none ? ' none' : ''}`, 'data-name': names[at] };
    return at || none ? h('td', props, content) : h('th', { scope: 'row', ...props }, content);
  };
  const headings = names.map((name) => h('th', { scope: 'col', class: columns[name] }, name));
  const body = rows.map(({ key, is, same, cells }) =>
    h('tr', { 'data-key': key, 'data-same': same, class: is }, cells?.map(cell)),
  );
  return h(
    'table',
    null,
    h('caption', { class: 'hidden' }, caption),
    h('thead', null, h('tr', null, headings)),
    h('tbody', null, body),
  );
}

/** One control a filter, `{ name: [label, choices] }`. A change opens the view with it in the URL. */
export function filters(view, query, fields) {
  const apply = (event) => {
    event.preventDefault();
    const values = Object.fromEntries(new FormData(event.currentTarget));
    if (values.since) values.since = new Date(values.since).getTime();
    location.hash = url(view, values);
  };
  const control = ([name, [label, choices]]) => {
    let value = query[name] ?? '';
    if (name === 'since' && value) {
      const local = value - new Date(+value).getTimezoneOffset() * 60_000;
      value = new Date(local).toISOString().slice(0, 16);
    }
    const type = name === 'since' ? 'datetime-local' : 'search';
    const option = (choice) => h('option', { value: choice, selected: choice === value }, choice || 'all');
    const input = choices
      ? h('select', { name }, [...new Set(['', value, ...choices])].map(option))
      : h('input', { name, type, value, placeholder: 'all' });
    return h('label', null, label, input);
  };
  const form = { class: 'filters', onchange: apply, onsubmit: apply };
  return h('form', form, Object.entries(fields).map(control), h('button', { class: 'hidden', tabindex: -1 }, 'Filter'));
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
    h('path', { class: 'base', d: `M0 20h${values.length * 2}` }),
    h('path', { d: bars.slice(0, -1).join('') }),
    h('path', { class: 'running', d: bars.at(-1) }),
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

// `/` goes to the first filter, the arrow keys from link to link in a table.
document.addEventListener('keydown', (event) => {
  const { key, target } = event;
  if (event.ctrlKey || event.metaKey || event.altKey || target.matches('input, select')) return;
  const row = target.closest('tbody tr');
  let next;
  if (key === '/') next = document.querySelector('main input');
  if (ARROWS[key] && row) {
    const [x, y] = ARROWS[key];
    const stops = (row) => [...(row?.querySelectorAll('a, button') ?? [])];
    const there = stops(row.parentElement.rows[row.sectionRowIndex + y]);
    next = there[stops(row).indexOf(target) + x] ?? (y ? there.at(-1) : null);
  }
  if (!next) return;
  event.preventDefault();
  next.focus();
});

/**
 * Opens a dialog with a paragraph for each text. `run(values, progress, signal)` does what the button
 * says: the dialog shows its progress and can stop it, closes when it has succeeded, and says why it
 * has not.
 * @param {{ title: string, text?: unknown, fields?: unknown, go?: string, run?: Function,
 *   close?: string | null, danger?: boolean }} options
 */
export function ask({ title, text, fields, go, run, close = 'Cancel', danger }) {
  const stop = new AbortController();
  const status = h('p', { role: 'status' });
  const start = go && h('button', { class: danger ? 'danger' : 'primary', autofocus: !fields }, go);
  const progress = (message) => (status.textContent = message);
  const onsubmit = async (event) => {
    event.preventDefault();
    start.disabled = true;
    try {
      await run(Object.fromEntries(new FormData(event.target)), progress, stop.signal);
      dialog.close();
    } catch (error) {
      progress(error.message);
      start.disabled = false;
    }
  };
  const paragraphs = [text ?? []].flat().map((part) => part && h('p', null, part));
  const leave = close && h('button', { type: 'button', onclick: () => dialog.close() }, close);
  const form = h(
    'form',
    { onsubmit },
    h('h2', null, title),
    paragraphs,
    fields,
    status,
    h('footer', null, start, leave),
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

const CLASSES = {
  config: 'This is a configuration error. Until it is corrected, hooks for this sink stay pending or become dead letters.',
  permanent: 'The destination cannot accept this hook. Other hooks are not affected.',
  retry_after: 'The destination is throttling requests. The hook is retried, by default for 24 hours.',
  transient: 'This error may be temporary. The hook is retried, by default for 24 hours.',
};

const OUTCOMES = {
  not_stored: 'The destination has not stored the hook.',
  unknown: 'The destination may have stored the hook, so a retry can create a duplicate.',
};

/** An error code, which opens its words: what to do, and whether the destination may have the hook. */
export function errorCode({ code, reason, class: kind, outcome, since, at, hook }) {
  const text = [
    sentence(reason),
    CLASSES[kind],
    OUTCOMES[outcome],
    since && h('span', null, 'Since ', time(since), ', last at ', time(at), '.'),
    hook && link('Show an affected hook', 'hook', { id: hook }),
  ];
  return h('button', { class: 'code', onclick: () => ask({ title: code, text, close: 'Close' }) }, code);
}

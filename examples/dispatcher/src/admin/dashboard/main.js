// The frame: the view that the URL names, and the first line, which says whether everything is all right.

import { caller, may, mayOpen, ownTenant, scopeOf, session, signInFromLink } from './access.js';
import { activity } from './activity.js';
import { follow, get, live, readState, unfollow } from './api.js';
import { blockedKeys } from './blocked-keys.js';
import { deadLetters } from './dead-letters.js';
import { hook } from './hook.js';
import { hooks } from './hooks.js';
import { lanes } from './lanes.js';
import { ask, button, count, draw, duration, empty, h, navigate, number, prose, time, url } from './parts.js';
import { rejected } from './quarantine.js';
import { replays } from './replays.js';
import { sinks } from './sinks.js';
import { sources } from './sources.js';
import { notices } from './status.js';
import { tenant, tenants } from './tenants.js';

const VIEWS = {
  sinks,
  blocked: blockedKeys,
  lanes,
  activity,
  hooks,
  hook,
  dead: deadLetters,
  rejected,
  replays,
  sources,
  tenants,
  tenant,
};
const NAMES = {
  sinks: 'Sinks',
  activity: 'Activity',
  hooks: 'Hooks',
  dead: 'Dead letters',
  rejected: 'Rejected',
  replays: 'Replays',
  sources: 'Sources',
  tenants: 'Tenants',
};
const PARENTS = { blocked: 'sinks', lanes: 'sinks', hook: 'hooks', tenant: 'tenants' };
const REFRESH_MS = 5000;

const $ = (selector) => document.querySelector(selector);
const main = $('main');
let view = null;
let opening = null;
let hasWritten = false;

const tabs = () => Object.keys(NAMES).filter(mayOpen);
const forbidden = (name) => ({ draw: () => empty(`This view requires a token with the scope ${scopeOf(name)}.`) });

function route() {
  const [named, query] = location.hash.slice(1).split('?');
  const name = Object.hasOwn(VIEWS, named) ? named : (tabs()[0] ?? 'sinks');
  return { name, query: Object.fromEntries(new URLSearchParams(query)) };
}

/** Opens the view of the URL. What stood there stays, with its buttons disabled, until the new one has its data. */
async function open(event) {
  document.querySelectorAll('dialog').forEach((dialog) => dialog.close());
  const { name, query } = route();
  if (caller.tenants?.includes(query.tenant) && query.tenant !== ownTenant()) return switchTenant(query.tenant);
  opening?.abort();
  const { signal } = (opening = new AbortController());
  const next = mayOpen(name) ? VIEWS[name](query, { redraw, signal }) : forbidden(name);
  Object.assign(next, { name, cursor: query.cursor });
  $('#search input').value = query.q ?? '';
  main.ariaBusy = 'true';
  lockButtons();
  await load(next);
  if (signal.aborted) return;
  main.ariaBusy = 'false';
  if (view && view.name !== name) {
    main.replaceChildren();
    // An open list of problems would push the new view off the screen.
    $('#first details')?.removeAttribute('open');
    if (document.activeElement !== $('#search input')) main.focus({ preventScroll: true });
  }
  const isSamePage = view?.name === name && view.cursor === next.cursor;
  view = next;
  redraw();
  // After a link or Back, the fields must not keep what was typed for another selection.
  if (event?.isTrusted) resetFilters();
  scrollTo(0, history.state?.scrollY ?? (isSamePage ? scrollY : 0));
}

function resetFilters() {
  for (const form of main.querySelectorAll('form')) form.reset();
  for (const input of main.querySelectorAll('input')) input.setCustomValidity('');
  redraw();
}

/** While the filters are loading or invalid, a button would act on another selection than they show. */
function lockButtons() {
  if (main.ariaBusy !== 'true' && !main.querySelector('.time:invalid')) return;
  for (const node of main.querySelectorAll('button:not(.hidden)')) node.disabled = true;
}

async function load(next) {
  next.loading = true;
  try {
    await next.load?.();
    next.drawable = true;
    next.error = null;
  } catch (error) {
    next.error = error.message;
  }
  next.loading = false;
  next.loadedAt = Date.now();
}

/** Loads the view again: each second if it is lively, and after the reader's own change even if updates are paused. */
async function refresh() {
  if (!view?.load || view.loading || live.lost || document.hidden) return;
  const isDue = !live.paused && (view.lively || Date.now() - view.loadedAt >= REFRESH_MS);
  if (!isDue && !hasWritten) return;
  hasWritten = false;
  await Promise.all([load(view), live.paused && readState()]);
  redraw();
}

function redraw() {
  drawFirstLine();
  if (!view) return;
  // It is there without an error too, so that the nodes below it are kept.
  const error = h('div', { role: 'alert' }, view.error && !live.lost && h('p', { class: 'bad error' }, prose(view.error)));
  draw(main, error, view.drawable ? view.draw() : h('p', null, button('Back', () => history.back())));
  lockButtons();
  const { dead_letters: dead, quarantined } = live.state ?? {};
  const badges = { dead: dead > 0 && number(dead), rejected: quarantined > 0 && `${number(quarantined)} quarantined` };
  const tab = (name) =>
    h(
      'a',
      { href: url(name), 'aria-current': (PARENTS[view.name] ?? view.name) === name && 'page' },
      NAMES[name],
      badges[name] && [' ', h('b', null, badges[name])],
    );
  draw($('nav'), tabs().map(tab));
}

function switchTenant(name) {
  session.set('tenant', name);
  location.reload();
}

function drawAccount() {
  const signOut = () => {
    session.clear();
    location.reload();
  };
  const onchange = ({ target }) => {
    const { name } = route();
    history.replaceState(null, '', url(PARENTS[name] ?? name));
    switchTenant(target.value);
  };
  const choices = caller.tenants?.map((name) => h('option', { selected: name === ownTenant() }, name));
  draw(
    $('#account'),
    choices && h('select', { 'aria-label': 'Tenant', onchange }, choices),
    session.get('token') && button('Sign out', signOut),
  );
}

function connection({ state, lost, error }) {
  const say = `No status from the server for ${duration(Date.now() - lost)}.`;
  const from = state && ['The data shown is from ', time(state.at), '. '];
  return { level: 'bad', say, todo: [from, error, ' Retrying every second.'] };
}

const needsAction = ({ level }) => level === 'warn' || level === 'bad';

let spoken = '';

function drawFirstLine() {
  const { state, lost, paused } = live;
  if (!state && !lost) return;
  const found = state ? notices(state).filter((notice) => !lost || needsAction(notice)) : [];
  if (lost) found.unshift(connection(live));
  const [first, ...others] = found;
  const dot = (level) => h('i', { class: `dot ${level}` });
  const since = paused && state && ['At ', time(state.at), ': '];
  const more = others.map(({ key, level, say, todo }) =>
    h('li', { 'data-key': key }, h('details', null, h('summary', null, h('p', null, dot(level), prose(say))), h('p', null, todo))),
  );
  const problems = found.filter(needsAction).length;
  const line = h('p', { class: 'say' }, dot(first.level), since, prose(first.say));
  const total = problems ? count(problems, 'problem') : count(others.length, 'note');
  const details = h(
    'details',
    null,
    h('summary', null, line, h('span', { class: 'total' }, total)),
    first.todo && h('p', null, first.todo),
    more.length > 0 && h('ul', null, more),
  );
  $('#first').className = first.level;
  draw($('#first'), problems || others.length ? details : line);

  document.title = `${first.say.split(/\.( |$)/)[0]} – dispatcher`;
  // Numbers change every second: a screen reader speaks only when the words do.
  const words = first.say.replace(/[\d.,]+( (s|min|h|d)\b)?/g, '');
  if (words !== spoken) $('#spoken').textContent = first.say;
  spoken = words;
}

$('#pause').onclick = () => {
  live.paused = !live.paused;
  $('#pause').textContent = live.paused ? 'Resume updates' : 'Pause updates';
  if (live.paused) unfollow();
  else follow(redraw);
  redraw();
};

$('#search').onsubmit = (event) => {
  event.preventDefault();
  const { name, query } = route();
  const q = $('#search input').value.trim();
  const kept = name === 'hooks' ? query : { tenant: query.tenant };
  navigate(url('hooks', { ...kept, q, cursor: null, within: null, whole: null }));
};

async function start() {
  try {
    Object.assign(caller, await get('whoami'));
  } catch (error) {
    draw($('#first'), h('p', { class: 'say' }, error.message), h('p', null, 'Retrying every second.'));
    setTimeout(start, 1000);
    return;
  }
  if (!may('metrics:read')) draw($('#first'), empty('The status requires a token with the scope metrics:read.'));
  $('#search').hidden = !mayOpen('hooks');
  drawAccount();
  addEventListener('hashchange', open);
  follow(redraw);
  open();
}

addEventListener('unhandledrejection', ({ reason }) => {
  ask({ title: 'Request failed', text: reason.message, close: 'Close' });
});
main.addEventListener('input', ({ target }) => target.matches('.time') && redraw());
addEventListener('written', () => (hasWritten = true));
// The browser would restore the position before the view has its data.
history.scrollRestoration = 'manual';
document.addEventListener('click', ({ target }) => target.closest('a') && history.replaceState({ scrollY }, ''), true);
document.addEventListener('visibilitychange', () => {
  if (document.hidden) unfollow();
  else if (!live.paused) follow(redraw);
});
setInterval(() => {
  if (live.lost) redraw();
  refresh();
}, 1000);
// Opening a link in a tab that shows the dashboard changes only the fragment.
addEventListener('hashchange', () => signInFromLink() && location.reload());
signInFromLink();
start();

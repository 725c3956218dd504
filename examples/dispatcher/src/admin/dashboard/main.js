// The frame: the view that the URL names, and the first line, which says whether everything is all right.

import { follow, live, unfollow } from './api.js';
import { blockedKeys } from './blocked-keys.js';
import { deadLetters } from './dead-letters.js';
import { hook, hooks } from './hooks.js';
import { ask, draw, duration, h, number, time, url } from './parts.js';
import { replays } from './replays.js';
import { sinks } from './sinks.js';
import { noProblems, problems } from './status.js';

const VIEWS = { sinks, hooks, hook, dead: deadLetters, replays, blocked: blockedKeys };
const NAMES = { sinks: 'Sinks', hooks: 'Hooks', dead: 'Dead letters', replays: 'Replays' };
const REFRESH_MS = 5000;

const $ = (selector) => document.querySelector(selector);
const main = $('main');
let view = null;
let opening = null;

/** Opens the view of the URL. What stood there stays until the new one has its data. */
async function open() {
  document.querySelectorAll('dialog').forEach((dialog) => dialog.close());
  const [named, query] = location.hash.slice(1).split('?');
  const name = VIEWS[named] ? named : 'sinks';
  const next = VIEWS[name](Object.fromEntries(new URLSearchParams(query)), redraw);
  next.name = name;
  opening = next;
  main.ariaBusy = 'true';
  await load(next);
  if (opening !== next) return;
  main.ariaBusy = 'false';
  if (view && view.name !== name) scrollTo(0, 0);
  view = next;
  redraw();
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

/** Loads the view again: each second if it is lively. */
async function refresh() {
  if (!view?.load || view.loading || live.lost || live.paused || document.hidden) return;
  if (!view.lively && Date.now() - view.loadedAt < REFRESH_MS) return;
  await load(view);
  redraw();
}

function redraw() {
  drawFirstLine();
  if (!view) return;
  const error = view.error && !live.lost && h('p', { class: 'bad error', role: 'alert' }, view.error);
  draw(main, error, view.drawable && view.draw());
  const dead = live.state?.dead_letters;
  const tab = ([name, text]) =>
    h(
      'a',
      { href: url(name), 'aria-current': view.name === name && 'page' },
      text,
      name === 'dead' && dead > 0 && [' ', h('b', null, number(dead))],
    );
  draw($('nav'), Object.entries(NAMES).map(tab));
}

function connection({ state, lost, error }) {
  const say = `No status from the server for ${duration(Date.now() - lost)}.`;
  const from = state && ['The data shown is from ', time(state.at), '. '];
  return { level: 'bad', say, todo: [from, error, ' Retrying every second.'] };
}

let spoken = '';

function drawFirstLine() {
  const { state, lost, paused } = live;
  if (!state && !lost) return;
  const found = state ? problems(state) : [];
  if (lost) found.unshift(connection(live));
  const [first, ...others] = found.length ? found : [noProblems(state)];
  const dot = (level) => h('i', { class: `dot ${level}` });
  const since = paused && ['At ', time(state.at), ': '];
  const more = others.map(({ level, say, todo }) => h('li', null, dot(level), say, ' ', todo));
  $('#first').className = first.level;
  draw(
    $('#first'),
    h('p', { class: 'say' }, dot(first.level), since, first.say),
    h('p', null, first.todo),
    more.length > 0 && h('ul', null, more),
  );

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

addEventListener('hashchange', open);
addEventListener('unhandledrejection', ({ reason }) => {
  ask({ title: 'Request failed', text: reason.message, close: 'Close' });
});
// A dialog may have changed what the view shows.
document.addEventListener('close', () => view && (view.loadedAt = 0), true);
document.addEventListener('visibilitychange', () => {
  if (document.hidden) unfollow();
  else if (!live.paused) follow(redraw);
});
setInterval(() => {
  if (live.lost) redraw();
  refresh();
}, 1000);
follow(redraw);
open();

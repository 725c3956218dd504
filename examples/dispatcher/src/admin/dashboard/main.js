// The frame: the view that the URL names, and the first line, which says whether everything is all right.

import { follow, live, unfollow } from './api.js';
import { blockedKeys } from './blocked-keys.js';
import { deadLetters } from './dead-letters.js';
import { hook, hooks } from './hooks.js';
import { ask, count, draw, duration, errorCode, h, link, number, sentence, sum, time, url } from './parts.js';
import { replays } from './replays.js';
import { action, condition, sinks } from './sinks.js';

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

const REFUSALS = {
  no_space: ['the disk is nearly full', 'Free some space on the disk of the store.'],
  cannot_write: ['the store cannot write', 'Look at its disk, or at the log of the database.'],
  no_database: ['PostgreSQL does not answer', 'Look whether it runs and this server reaches it: the log here says what happened.'],
  no_file: ["the store's file was deleted or moved", 'Restart the server once no hook waits.'],
};

/** acme; acme and main; acme, main and 5 more */
function names(sinks) {
  const all = sinks.map(({ name }) => name);
  const last = all.length > 3 ? `${number(all.splice(2).length)} more` : all.pop();
  return all.length ? `${all.join(', ')} and ${last}` : last;
}

/** 3,210 hooks of 1 tenant wait, the oldest for 14 min. */
function waiting(sinks) {
  const hooks = sum(sinks.map((sink) => sink.waiting));
  if (!hooks) return '';
  const tenants = sinks.length === 1 && sinks[0].tenants_waiting;
  const oldest = Math.max(...sinks.map((sink) => sink.oldest_due_ms));
  const whose = tenants ? ` of ${count(tenants, 'tenant')}` : '';
  const age = oldest ? `, the oldest for ${duration(oldest)}` : '';
  return ` ${count(hooks, 'hook')}${whose} ${hooks === 1 ? 'waits' : 'wait'}${age}.`;
}

/** What is not all right, the worst first: a level, what to say, and what a person can do. */
function problems({ ready, reason, sinks, dead, dead_letters: letters }) {
  const found = [];
  const add = (level, say, ...todo) => found.push({ level, say, todo });
  const [down, late, paused] = ['down', 'late', 'paused'].map((is) => sinks.filter((sink) => condition(sink) === is));
  const are = (some, what) => {
    const verb = some.length === 1 ? 'is' : 'are';
    return `${number(some.length)} of ${count(sinks.length, 'sink')} ${verb} ${what}: ${names(some)}.${waiting(some)}`;
  };

  if (ready === 'unavailable') {
    const [why, todo] = REFUSALS[reason] ?? ['the store does not take them', 'Look at the log of the server.'];
    add(
      'bad',
      `New hooks are refused: ${why}.`,
      todo,
      ' Senders that do not try again have to be asked for a redelivery.',
    );
  }
  if (ready === 'draining') add('warn', 'The server is stopping: it takes no new hooks.', 'What waits is kept.');
  if (down.length) {
    const error = down[0].last_error;
    const same = error && down.every((sink) => sink.last_error?.code === error.code);
    const healthy = sinks.filter((sink) => condition(sink) === 'healthy').length;
    const others = healthy && healthy === sinks.length - down.length - paused.length ? ' Others are on time.' : '';
    const todo = same ? [errorCode(error), ' ', sentence(error.reason)] : link('See what each of them needs', 'sinks');
    add('bad', are(down, 'down') + others, todo, ' ', down.length === 1 && action('retry', down[0]));
  }
  const blocked = sinks.filter((sink) => sink.blocked_keys);
  if (blocked.length) {
    const keys = count(sum(blocked.map((sink) => sink.blocked_keys)), 'ordering key');
    add('warn', `Failing hooks block ${keys} at ${names(blocked)}.`, link('Show the blocking hooks', 'blocked'));
  }
  const failing = sinks.filter((sink) => condition(sink) === 'failing');
  if (failing.length) {
    const { name, last_error: error } = failing[0];
    const why = error && [errorCode(error), ' ', sentence(error.reason), ' '];
    add('warn', are(failing, 'failing'), why, link('Show the pending hooks', 'hooks', { sink: name, state: 'waiting' }));
  }
  if (late.length) {
    const rate = sum(late.map((sink) => sink.delivered.at(-2)));
    const rest = rate && duration((sum(late.map((sink) => sink.waiting)) / rate) * 60_000);
    const todo = rate
      ? `At ${number(rate)} a minute that takes ${rest}. Make the destination faster, or raise the sink's concurrency or rate_limit.`
      : 'Nothing was delivered in the last minute: look at the destination.';
    const { last_error: error, oldest_tenant: tenant } = late[0];
    const whose = tenant ? ` The oldest is of ${tenant}. ` : ' ';
    const why = error && [errorCode(error), ' ', sentence(error.reason), whose, action('retry', late[0])];
    add('warn', are(late, 'late'), why ?? todo);
  }
  if (paused.length) {
    add(
      'warn',
      are(paused, 'paused'),
      paused.length === 1 ? action('resume', paused[0]) : link('Resume them', 'sinks'),
    );
  }
  if (letters) {
    const recent = sum(dead);
    const say = count(letters, 'dead letter') + (recent ? `, ${number(recent)} in the last hour.` : '.');
    add('warn', say, 'Correct the cause, then ', link('replay or discard them', 'dead'), '.');
  }
  return found;
}

function allWell({ sinks, waiting, accepted }) {
  if (!sinks.length) return { level: 'warn', say: 'There are no sinks.', todo: ['Name one in the configuration.'] };
  const rest = waiting ? `${count(waiting, 'hook')} on the way` : 'all hooks are delivered';
  const say = `All is well: ${count(sinks.length, 'sink')} healthy, ${rest}.`;
  return { level: 'ok', say, todo: [`${count(sum(accepted), 'hook')} came in the last hour.`] };
}

function connection({ state, lost, error }) {
  const say = `The page has lost the server for ${duration(Date.now() - lost)}.`;
  const from = state && ['What you see is from ', time(state.at), '. '];
  return { level: 'bad', say, todo: [from, error, ' It is tried again every second.'] };
}

let spoken = '';

function drawFirstLine() {
  const { state, lost, paused } = live;
  if (!state && !lost) return;
  const found = state ? problems(state) : [];
  if (lost) found.unshift(connection(live));
  const [first, ...others] = found.length ? found : [allWell(state)];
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
  ask({ title: 'Not done', text: reason.message, close: 'Close' });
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

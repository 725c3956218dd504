// Replays: their progress, and the actions that pause or cancel one.

import { may } from './access.js';
import { get, request } from './api.js';
import { filters } from './filters.js';
import { ask, button, count, empty, h, link, number, prose, table, time } from './parts.js';
import { describe, select, selected } from './selection.js';

const COLUMNS = {
  Started: '',
  Selection: 'rest',
  State: '',
  Sent: 'number',
  Progress: '',
  Skipped: 'number',
  Delivered: 'number',
  'Dead letters': 'number',
  Rate: 'number',
  Actions: 'actions',
};

const KINDS = { dlq: 'dead letters', quarantine: 'quarantine', delivered: 'delivered hooks', filtered: 'filtered hooks' };

const DELETED = 'Hooks of deleted tenants are skipped; only a replay to a target sink sends them.';

const SKIPPED = {
  dlq: `Skipped dead letters fail the current filters, or were replayed or discarded meanwhile. ${DELETED}`,
  delivered: `Skipped hooks fail the current filters, or were replayed meanwhile. ${DELETED}`,
  to: 'The target sink did not take the skipped hooks, for example because of its filter.',
  quarantine: 'Skipped requests were duplicates, or failed verification again and stay in quarantine.',
  filtered: `The current filters do not select the skipped hooks. ${DELETED}`,
};

export function replays({ tenant }) {
  let jobs;

  async function load() {
    jobs = (await get('replays')).replays.filter(({ filter }) => !tenant || filter.tenant === tenant);
  }

  const change = (id, state) => request('PATCH', `replays/${id}`, { body: { state } });

  function row({ id, state, filter, total, moved, error, ...job }) {
    const hooks = count(Math.max(0, total - moved), 'hook');
    const run = () => change(id, 'running');
    const resume = () =>
      ask({
        title: 'Resume the replay',
        text: [selected(filter), `Sends the remaining ${hooks}.`],
        go: `Send ${hooks}`,
        run,
      });
    const bar = { max: total || 1, value: state === 'done' ? total || 1 : moved, 'aria-label': 'Sent' };
    return {
      key: id,
      cells: [
        time(job.created_at),
        [
          job.to ? `hooks to ${job.to}: ` : `${KINDS[job.kind]}: `,
          describe(filter),
          job.skipped > 0 && h('div', { class: 'warn error' }, SKIPPED[job.to ? 'to' : job.kind]),
          job.expired > 0 && h('div', { class: 'bad error' }, `${number(job.expired)} expired before their turn, and were not sent.`),
          job.waiting && h('div', { class: 'warn error' }, prose(`Waiting: ${job.waiting}.`)),
          error && h('div', { class: 'bad error' }, prose(error)),
        ],
        state,
        job.finished_at ? number(moved) : `${number(moved)} of ${number(total)}`,
        h('progress', bar),
        number(job.skipped),
        number(job.delivered),
        job.dead ? link(number(job.dead), 'dead', { ...select(filter, 'tenant', 'source_id'), sink: job.to ?? filter.sink, since: job.created_at }) : '0',
        `${number(job.rate)}/s`,
        may('replays:write') && [
          state === 'running' && button('Pause', () => change(id, 'paused')),
          state === 'paused' && button('Resume', resume),
          !job.finished_at && button('Cancel', () => change(id, 'cancelled')),
        ],
      ],
    };
  }

  return {
    lively: true,
    load,
    draw: () => [
      filters('replays', { tenant }, { tenant: ['Tenant'] }),
      jobs.length
        ? table('Replays, newest first', COLUMNS, jobs.map(row))
        : empty('No replays yet. Start one from the ', link('dead letters', 'dead', { tenant }), ' or the ', link('hooks', 'hooks', { tenant }), '.'),
    ],
  };
}

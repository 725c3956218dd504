// Dead letters: by sink and error, to replay or discard, and one by one.

import { may } from './access.js';
import { get, request, sinkNames } from './api.js';
import { HOLDER, filters } from './filters.js';
import { ask, button, count, empty, errorCode, h, link, number, sentence, table, time } from './parts.js';
import { rateField, startReplay } from './replay-dialog.js';
import { select, selected } from './selection.js';

const PAGE = 50;
/** The largest page of the API. */
const MAX_EXAMINED = 1000;

const COLUMNS = {
  Sink: 'name',
  Error: '',
  'Dead letters': 'number',
  First: '',
  Last: '',
  Reason: 'rest quiet',
  Actions: 'actions',
};
const LETTER_COLUMNS = { 'Dead-lettered': '', Hook: 'id', Source: '', Tenant: '', Sink: '', Error: 'rest' };

const ONLY_TO_TARGET = 'Only "Replay a time range" in Hooks, with a target sink, sends such hooks.';

export function deadLetters(query) {
  const selection = select(query, 'tenant', 'deleted', 'source_id', 'sink', 'code', 'since', 'until');
  let groups;
  let page;
  return {
    async load() {
      const letters = get('dlq', { ...selection, cursor: query.cursor, limit: PAGE });
      [{ groups }, page] = await Promise.all([get('dlq/groups', selection), letters]);
    },
    draw() {
      const bar = filters('dead', selection, {
        source_id: ['Source'],
        tenant: ['Tenant'],
        deleted: HOLDER,
        sink: ['Sink', sinkNames()],
        code: ['Error'],
        since: ['Since'],
        until: ['Until'],
      });
      if (!groups.length) return [bar, empty('No dead letters.')];
      return [
        bar,
        table('Dead letters by sink and error', COLUMNS, groups.map((group) => row(group, selection))),
        h('h2', null, 'Hooks'),
        table('Dead letters, newest first', LETTER_COLUMNS, page.entries.map(letterRow)),
        page.next_cursor && link('Older dead letters', 'dead', { ...selection, cursor: page.next_cursor }),
      ];
    },
  };
}

function row(group, selection) {
  const { sink, code } = group;
  const ofGroup = { ...selection, sink, code };
  // Up to the newest that is shown: what dies later is another decision.
  const filter = { ...ofGroup, until: group.last_at };
  const what = `${count(group.count, 'dead letter')} to ${sink}`;
  return {
    key: `${sink} ${code}`,
    cells: [
      sink,
      errorCode(group),
      link(number(group.count), 'dead', ofGroup),
      time(group.first_at),
      time(group.last_at),
      sentence(group.reason),
      [
        may('replays:write') && button('Replay …', () => replay(filter, group, what), `Replay ${what}`),
        may('dlq:write') && button('Discard', () => discard(filter, group.count, what), `Discard ${what}`),
      ],
    ],
  };
}

const letterRow = (letter) => ({
  key: `${letter.id} ${letter.sink_name}`,
  cells: [
    time(letter.dead_lettered_at),
    link(letter.id, 'hook', { id: letter.id }),
    letter.source_id,
    [letter.tenant_id ?? '–', letter.tenant_deleted && ' (deleted)'],
    letter.sink_name,
    letter.code ?? '–',
  ],
});

/** How many of the selected dead letters belong to deleted tenants. With `hasMore`, that is a lower bound. */
async function ofDeletedTenants(filter, total) {
  if (filter.deleted) return { found: total, hasMore: false };
  const { entries, next_cursor: hasMore } = await get('dlq', { ...filter, limit: MAX_EXAMINED });
  return { found: entries.filter((letter) => letter.tenant_deleted).length, hasMore };
}

async function replay(filter, { count: total, maybe_stored: maybe }, what) {
  const { found: skipped, hasMore } = await ofDeletedTenants(filter, total);
  const title = `Replay ${what}`;
  if (skipped >= total) {
    return ask({ title, text: [selected(filter), `They belong to a deleted tenant. ${ONLY_TO_TARGET}`], close: 'Close' });
  }

  const some = `${hasMore ? 'At least ' : ''}${number(skipped)} of them`;
  ask({
    title,
    text: [
      selected(filter),
      'Requeues them, giving priority to live hooks. Correct the cause first, or they will fail again.',
      skipped > 0 && `${some} belong to a deleted tenant, and are skipped. ${ONLY_TO_TARGET}`,
      maybe > 0 && `The destination may have ${number(maybe)} of them already.`,
    ],
    fields: rateField(),
    go: `Send ${skipped && hasMore ? 'up to ' : ''}${count(total - skipped, 'hook')}`,
    run: ({ rate }) => startReplay({ kind: 'dlq', ...filter, rate }),
  });
}

async function discard(filter, total, what) {
  const { found, hasMore } = await ofDeletedTenants(filter, total);
  ask({
    title: `Discard ${what}`,
    text: [
      selected(filter),
      found > 0 && `This includes ${hasMore ? 'at least ' : ''}${count(found, 'dead letter')} of a deleted tenant.`,
      'They can no longer be replayed, and expire like delivered hooks.',
    ],
    go: `Discard ${count(total, 'dead letter')}`,
    danger: true,
    async run(_, progress, signal) {
      // The server deletes a limited number a request.
      for (let sum = 0, deleted = 1; deleted; sum += deleted) {
        progress(`${number(sum)} of ${number(total)} discarded`);
        ({ deleted } = await (await request('DELETE', 'dlq', { query: filter, signal })).json());
      }
    },
  });
}

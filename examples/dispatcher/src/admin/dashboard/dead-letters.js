// Dead letters: by sink and error, to replay or discard.

import { may } from './access.js';
import { get, request, sinkNames } from './api.js';
import { filters } from './filters.js';
import { ask, button, count, empty, errorCode, link, number, sentence, table, time } from './parts.js';
import { rateField, startReplay } from './replay-dialog.js';

const COLUMNS = {
  Sink: 'name',
  Error: '',
  'Dead letters': 'number',
  First: '',
  Last: '',
  Reason: 'rest quiet',
  Actions: 'actions',
};

export function deadLetters(query) {
  let groups;
  return {
    async load() {
      ({ groups } = await get('dlq/groups', query));
    },
    draw() {
      const rows = groups.map((group) => row(group, query));
      return [
        filters('dead', query, {
          source_id: ['Source'],
          tenant: ['Tenant'],
          sink: ['Sink', sinkNames()],
          since: ['Since'],
          until: ['Until'],
        }),
        rows.length ? table('Dead letters by sink and error', COLUMNS, rows) : empty('No dead letters.'),
      ];
    },
  };
}

function row(group, query) {
  const { sink, code } = group;
  // Up to the newest that is shown: what dies later is another decision.
  const filter = { ...query, sink, code, until: group.last_at };
  const what = `${count(group.count, 'dead letter')} to ${sink}`;
  return {
    key: `${sink} ${code}`,
    cells: [
      sink,
      errorCode(group),
      link(number(group.count), 'hooks', { ...query, since: null, until: null, sink, code, state: 'dead' }),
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

function replay(filter, { count: total, maybe_stored: maybe }, what) {
  ask({
    title: `Replay ${what}`,
    text: [
      'Requeues them, giving priority to live hooks. Correct the cause first, or they will fail again.',
      maybe > 0 && `The destination may have ${number(maybe)} of them already.`,
    ],
    fields: rateField(),
    go: `Send ${count(total, 'hook')}`,
    run: ({ rate }) => startReplay({ kind: 'dlq', ...filter, rate }),
  });
}

function discard(filter, total, what) {
  ask({
    title: `Discard ${what}`,
    text: 'They can no longer be replayed, and expire like delivered hooks.',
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

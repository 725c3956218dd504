// Consumes hooks from SQS, and applies each one to PostgreSQL once.
//
// Environment: QUEUE_URL, DATABASE_URL, CLAIMS_URL (the claim gateway), CLAIMS_TOKEN,
// and the AWS SDK's region and credentials.

import { createHash } from 'node:crypto';
import { gunzipSync } from 'node:zlib';
import { SQS } from '@aws-sdk/client-sqs';
import pg from 'pg';

const { QUEUE_URL, DATABASE_URL, CLAIMS_URL, CLAIMS_TOKEN } = process.env;
for (const [name, value] of Object.entries({ QUEUE_URL, DATABASE_URL, CLAIMS_URL, CLAIMS_TOKEN })) {
  if (!value) throw new Error(`${name} is not set`);
}

const MAX_DECOMPRESSED_BYTES = 25_000_000;

// Replace this with your own logic. An exception causes a retry.
async function apply(db, event) {
  const invoice = event.data.object;
  const updated = await db.query(
    'UPDATE customers SET paid = paid + $1 WHERE id = $2',
    [invoice.amount_paid, invoice.customer],
  );
  if (updated.rowCount === 0) throw new Error('unknown customer');
}

async function fetchClaim(claim) {
  const [tenant, claimId] = claim.split(':').slice(4);
  const response = await fetch(`${CLAIMS_URL}/v1/claims/${tenant}/${claimId}`, {
    headers: { authorization: `Bearer ${CLAIMS_TOKEN}` },
    signal: AbortSignal.timeout(20_000),
  });
  if (!response.ok) throw new Error(`the claim gateway responded with ${response.status}`);
  return Buffer.from(await response.arrayBuffer());
}

async function readBody(hook) {
  const body = hook.claim ? await fetchClaim(hook.claim) : Buffer.from(hook.body_base64, 'base64');
  if (createHash('sha256').update(body).digest('hex') !== hook.sha256) {
    throw new Error('the body does not match its digest');
  }
  return body;
}

function decompress(body) {
  const isGzip = body[0] === 0x1f && body[1] === 0x8b;
  return isGzip ? gunzipSync(body, { maxOutputLength: MAX_DECOMPRESSED_BYTES }) : body;
}

async function handle(hook) {
  if (hook.v !== 1) throw new Error('not a hook message of version 1');
  if (hook.verification?.flagged) {
    // Anyone can send such a hook, and retrying it would block its FIFO group.
    console.warn(`discarded hook ${hook.id}, which failed verification`);
    return;
  }
  // A message at the size limit omits its type, and may be one that must be handled.
  if (!hook.event_type) throw new Error('the hook has no event type');
  if (hook.event_type !== 'invoice.paid') return;
  // It is null for your own hooks, from `dispatcher send` or `dispatch.enqueue`.
  if (hook.verification !== null && hook.verification?.status !== 'ok') {
    throw new Error('the hook was not verified');
  }
  const event = JSON.parse(decompress(await readBody(hook)));
  // Each tenant can have its own copy of an event.
  const key = `${hook.tenant_id ?? 'default'}/${hook.idempotency_key}`;
  const db = new pg.Client(DATABASE_URL);
  await db.connect();
  try {
    // One transaction: the key is stored if and only if the hook is applied.
    await db.query('BEGIN');
    const inserted = await db.query(
      'INSERT INTO handled_hooks (idempotency_key) VALUES ($1) ON CONFLICT DO NOTHING',
      [key],
    );
    if (inserted.rowCount === 1) await apply(db, event);
    await db.query('COMMIT');
  } finally {
    // This rolls back a transaction that is still open.
    await db.end();
  }
}

const sqs = new SQS();
for (;;) {
  // One message at a time, so that none overtakes a failed one of its FIFO group.
  const received = await sqs.receiveMessage({ QueueUrl: QUEUE_URL, WaitTimeSeconds: 20 });
  for (const message of received.Messages ?? []) {
    try {
      await handle(JSON.parse(message.Body));
      await sqs.deleteMessage({ QueueUrl: QUEUE_URL, ReceiptHandle: message.ReceiptHandle });
    } catch (error) {
      // SQS delivers the message again after its visibility timeout.
      console.error(`message ${message.MessageId} failed:`, error);
    }
  }
}

// The fields of the admin API that the type-checked modules use. /openapi.json describes them.

/** The parameters in a view's URL. */
export type Query = Record<string, string | undefined>;

/** What a view gets from the frame. `signal` aborts when the user leaves the view. */
export interface Frame {
  redraw: () => void;
  signal: AbortSignal;
}

export interface Page<Entry> {
  entries: Entry[];
  next_cursor?: string | null;
}

export interface Sink {
  name: string;
  kind: string;
  to: string;
  durable: boolean | null;
  state: string;
  lagging: boolean;
  waiting: number;
}

export interface Lane {
  sink: string;
  tenant_id: string;
  state: string;
  lagging: boolean;
  oldest_due_ms: number;
  next_try_at: number | null;
  last_error: { code: string; class: string; reason: string; outcome: string; at: number } | null;
}

export type Level = 'ok' | 'info' | 'warning' | 'critical';

export interface Problem {
  kind: string;
  level: Level;
  summary: string;
  advice: string;
  command: string | null;
  sink: string | null;
  source_id: string | null;
  tenant_id: string | null;
  tenants?: string[];
}

export interface Status {
  level: Level;
  problems: Problem[];
  waiting: number;
  sinks: Sink[];
  sinks_total: number;
  paused_tenants: string[];
}

export interface ClusterNode {
  id: string;
  process?: string | null;
  version: string | null;
  started_at: number;
  seen_at: number;
  is_active: boolean;
  file: string | null;
  has_vote: boolean;
  failing_sinks: string[];
}

export interface Failure {
  sink: string;
  at: number;
  attempt: number;
  took_ms: number;
  code: string;
  reason: string;
  class: string;
  outcome: string;
  status: number | null;
  response: string | null;
}

export interface Delivery {
  sink: string;
  state: 'waiting' | 'delivered' | 'dead' | 'discarded';
  attempts: number;
  code?: string;
  due_at?: number;
  ended_at?: number;
  delivered_at?: number | null;
  took_ms?: number;
  blocked_by?: string;
  provider_id?: string;
  failures: Failure[];
}

export interface Reroute {
  sink: string;
  state: 'moved' | 'filtered';
  at: number;
  delivered_at?: number | null;
  successors: string[];
}

export interface Hook {
  id: string;
  source_id: string;
  tenant_id?: string;
  received_at: number;
  size: number;
  path: string;
  headers: [string, string][];
  content_type?: string;
  event_type?: string;
  dedupe_key?: string;
  verification?: string;
  traceparent?: string;
  filtered: boolean;
  deliveries: Delivery[];
  skipped_sinks?: string[];
  earlier_failures?: Failure[];
  reroutes?: Reroute[];
  excerpt?: { before: string; text: string; after: string; whole: boolean };
}

export interface HookPage extends Page<Hook> {
  scan: { examined: number; reached_at: number | null };
}

export interface Outage {
  sink: string;
  tenant_id: string | null;
  started_at: number;
  ended_at: number | null;
  throttled: boolean;
  code: string | null;
  status: number | null;
}

export type Measure = 'accepted' | 'rejected' | 'delivered' | 'failed' | 'dead';

export interface Series extends Record<Measure, number[]> {
  start: number;
  step_ms: number;
  outages: Outage[];
}

export interface Rejections {
  source_id: string | null;
  tenant_id: string | null;
  reason: string;
  status: number;
  quarantined: boolean;
  count: number;
  first_at: number;
  last_at: number;
  last_hook_at: number | null;
  advice: string;
  sample: RejectionSample | null;
}

export interface RejectionSample {
  at: number;
  user_agent: string | null;
  headers: string[];
  verification: string | null;
  expected: string | null;
  missing_headers: string[];
  clock_offset_ms: number | null;
  tolerance_ms: number | null;
}

export interface Quarantined {
  id: string;
  source_id: string;
  tenant_id: string | null;
  received_at: number;
  reason: string;
  size: number;
}

export interface Source {
  source_id: string;
  managed_by: 'file' | 'api';
  tenant: string | null;
  url: string | null;
  verification: string | null;
  last_hook_at: number | null;
  error: string | null;
  route: SourceRoute | null;
}

export interface SourceRoute {
  sinks: { name: string; filter: object | null }[];
  of_tenant: string | null;
}

/** The keys of an API-managed source. The dashboard keeps those that it does not know. */
export interface SourceDefinition {
  provider?: string;
  verify?: { type?: string };
  on_verify_failure?: string;
  sinks?: SinkEntry[] | null;
  [key: string]: unknown;
}

export interface Provider {
  name: string;
  requires: string[];
}

export interface SinkDefinition {
  name?: string;
  kind?: string;
  type?: string;
  [option: string]: unknown;
}

export type SinkEntry = string | SinkDefinition;

export interface Tenant {
  tenant: string;
  managed_by: 'file' | 'api';
  sinks: SinkEntry[] | null;
  paused: boolean;
  error: string | null;
  /** Its name is taken, and it can get no sink or source. The dashboard also sets it for a deleted tenant. */
  removed?: boolean;
  /** Set by the dashboard for a tenant that does not exist yet. */
  isNew?: boolean;
}

export interface TenantSummary extends Tenant {
  sinks: string[];
  sources: string[];
}

export interface BacklogMove {
  from: string;
  to: string[];
  from_destination: string | null;
  to_destinations: string[];
  outcome: 'moved' | 'filtered' | 'dead_lettered';
  pending: number;
  dead_letters?: number;
  truncated: boolean;
}

/** The response to a write of a tenant or source. */
export interface Change {
  warnings?: string[];
  checks: { sink: string; status: 'ok' | 'skipped' | 'failed'; detail: string | null }[];
  moves?: BacklogMove[];
}

export interface SourceChange extends Change {
  tenant: string;
  source_id: string;
  ingest_path: string | null;
}

export interface Schema {
  $ref?: string;
  $defs?: Record<string, Schema>;
  anyOf?: Schema[];
  oneOf?: Schema[];
  type?: string | string[];
  const?: unknown;
  enum?: unknown[];
  items?: Schema;
  properties?: Record<string, Schema>;
  required?: string[];
  minimum?: number;
  maximum?: number;
  description?: string;
  examples?: unknown[];
  writeOnly?: boolean;
  'x-destination'?: string;
}

export interface Plugin {
  kind: string;
  summary: string;
  options: Schema;
}

export interface BlockedKey {
  sink: string;
  tenant_id: string | null;
  key: string;
  hook: string;
  since: number | null;
  attempts: number;
  waiting: number;
  reason: string;
}

// The fields of the admin API that the type-checked modules use. /openapi.json describes them.

export interface Failure {
  code: string;
  reason: string;
  class: string;
  outcome: string;
  since: number;
  at: number;
  hook: string;
}

export interface Sink {
  name: string;
  waiting: number;
  tenants_waiting: number;
  oldest_tenant: string | null;
  last_error: Failure | null;
}

export interface SinkGroup {
  state: 'broken' | 'down' | 'blocked' | 'failing' | 'paused' | 'healthy';
  lagging: boolean;
  count: number;
  waiting: number;
  blocked_keys: number;
  oldest_due_ms: number;
  delivered_last_minute: number;
  examples: Sink[];
}

export interface Status {
  ready: 'ready' | 'unavailable' | 'draining';
  reason: string | null;
  accepted: number[];
  dead: number[];
  waiting: number;
  dead_letters: number;
  quarantined: number | null;
  sinks_total: number;
  summary: SinkGroup[];
  broken: { tenant: string; source: string | null; error: string }[];
  broken_total: number;
  paused_tenants: string[];
  paused_tenants_total: number;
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

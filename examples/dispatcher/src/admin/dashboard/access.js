// @ts-check
// What the token may do. The server enforces it; the dashboard only omits what would be refused.

/** The URL of the admin listener, without a final slash. A proxy may serve it under a path. */
export const ADMIN_URL = location.origin + location.pathname.replace(/\/[^/]*$/, '');

/** The reader's choices in this tab. Another service under the same origin must not get the token. */
export const session = {
  /** @param {'token' | 'tenant'} key */
  get: (key) => sessionStorage.getItem(`${ADMIN_URL} ${key}`),
  /** @type {(key: 'token' | 'tenant', value: string) => void} */
  set: (key, value) => sessionStorage.setItem(`${ADMIN_URL} ${key}`, value),
  clear: () => ['token', 'tenant'].forEach((key) => sessionStorage.removeItem(`${ADMIN_URL} ${key}`)),
};

/** Moves the token of a link that signs in from the URL to the session. Returns whether there was one. */
export function signInFromLink() {
  const token = new URLSearchParams(location.hash.slice(1)).get('token');
  if (!location.hash.startsWith('#token=') || token === null) return false;
  history.replaceState(null, '', location.pathname + location.search);
  if (/^[ -~]+$/.test(token)) session.set('token', token);
  return true;
}

/** @type {{ scopes: string[] | null, tenants: string[] | null }} */
export const caller = { scopes: null, tenants: null };

/** @param {string[]} scopes */
export const may = (...scopes) => scopes.every((scope) => caller.scopes?.includes(scope));

/** The tenant that a tenant-limited token is viewing. */
export function ownTenant() {
  const chosen = session.get('tenant');
  return caller.tenants?.find((tenant) => tenant === chosen) ?? caller.tenants?.[0];
}

/**
 * The scopes that open each view. One of them suffices.
 * @type {Record<string, string[]>}
 */
const VIEW_SCOPES = {
  sinks: ['metrics:read'],
  lanes: ['metrics:read'],
  activity: ['metrics:read'],
  hooks: ['hooks:read'],
  hook: ['hooks:read'],
  blocked: ['hooks:read'],
  dead: ['dlq:read'],
  rejected: ['quarantine:read', 'metrics:read'],
  replays: ['replays:read'],
  sources: ['sources:read'],
  tenants: ['routes:read'],
  tenant: ['routes:read'],
};

/** @param {string} view */
export const mayOpen = (view) => VIEW_SCOPES[view].some((scope) => may(scope));

/** @param {string} view */
export const scopeOf = (view) => VIEW_SCOPES[view][0];

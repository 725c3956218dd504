// @ts-check
// The nodes that share the store, and whether each has the active configuration.

/** @import { ClusterNode } from './types.js' */

import { h, table, time } from './parts.js';

const COLUMNS = { Node: 'name', Configuration: '', Version: '', Started: '', 'Last heartbeat': '', 'Failing sinks': 'rest' };

/** @param {ClusterNode} node */
function row(node) {
  const isWell = node.is_active && !node.failing_sinks.length;
  return {
    key: node.id,
    cells: [
      [h('i', { class: `dot ${isWell ? 'ok' : 'warn'}` }), node.id, node.process && ` (${node.process})`],
      [node.is_active ? 'active' : 'not active', node.file && [' ', h('code', null, node.file)], !node.has_vote && ', takes no part in rollouts'],
      node.version,
      time(node.started_at),
      time(node.seen_at),
      node.failing_sinks.join(', ') || '–',
    ],
  };
}

/**
 * Draws nothing for a single active node.
 * @param {ClusterNode[]} nodes
 */
export function nodeTable(nodes) {
  if (nodes.length <= 1 && nodes.every((node) => node.is_active)) return null;
  return h('section', { 'data-key': 'nodes' }, h('h2', null, 'Nodes'), table('Nodes', COLUMNS, nodes.map(row)));
}

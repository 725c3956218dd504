// Operates the dashboard with the mouse, or with the keyboard alone.

import assert from 'node:assert/strict';

const MAX_TAB_STOPS = 100;

export const mouse = () => ({
  press: (target) => target.click(),
  type: (target, text) => target.fill(text),
  choose: (target, value) => target.selectOption(value),
});

export const hasFocus = (target) => target.evaluate((node) => node === node.ownerDocument.activeElement);

/** The key that moves the focus toward the node, or null if the node has it or is gone. Runs in the browser. */
function keyToward(node) {
  const position = node.ownerDocument.activeElement.compareDocumentPosition(node);
  if (!position || !node.isConnected) return null;
  return position & node.DOCUMENT_POSITION_FOLLOWING ? 'Tab' : 'Shift+Tab';
}

export function keyboard({ keyboard: keys }) {
  async function reach(target) {
    // Resolving the locator at every stop would be slow.
    const node = await target.elementHandle();
    for (let stops = 0; stops < MAX_TAB_STOPS; stops++) {
      const key = await node.evaluate(keyToward);
      if (!key) return (await hasFocus(target)) || reach(target);
      await keys.press(key);
    }
    assert.fail(`the keyboard cannot reach ${target}`);
  }
  return {
    async press(target) {
      await reach(target);
      await keys.press('Enter');
    },
    async type(target, text) {
      await reach(target);
      await keys.press('Control+A');
      await keys.insertText(text);
    },
    async choose(target, value) {
      await reach(target);
      const index = await target.evaluate((node, value) => [...node].findIndex((option) => option.value === value), value);
      await keys.press('Home');
      for (let step = 0; step < index; step++) await keys.press('ArrowDown');
    },
  };
}

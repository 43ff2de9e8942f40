// Draws messages of the broker, in which backticks mark commands and names.

import { h } from './dom.js';
import { sentence } from './text.js';

/** @import { Child } from './dom.js' */

/** Shows what texts have between two backticks as code. @param {Child} content @returns {Child} */
export function withCode(content) {
  if (Array.isArray(content)) return content.map(withCode);
  return typeof content === 'string' ? content.split(/`([^`]+)`/).map((part, index) => (index % 2 ? h('code', part) : part)) : content;
}

/** Draws a message as a sentence. @param {string} message */
export function prose(message) {
  return withCode(sentence(message));
}

// Parses server-sent events. The browser's `EventSource` hides the status and the body of a refusal, so the console
// reads streams with `fetch`.

/** @typedef {{name: string, id: string | null, data: string}} ServerEvent */

/** Collects the text of a stream, in pieces of any size, into events. */
export class EventParser {
  /** The beginning of a line whose end has not arrived. */
  #partial = '';
  #name = '';
  /** @type {string | null} */
  #id = null;
  /** @type {string[]} */
  #data = [];

  /**
   * Returns the events that `text` completes.
   * @param {string} text
   */
  push(text) {
    const lines = text.split('\n');
    lines[0] = this.#partial + lines[0];
    this.#partial = lines.pop() ?? '';
    return lines.flatMap((line) => this.#take(line.endsWith('\r') ? line.slice(0, -1) : line));
  }

  /**
   * @param {string} line
   * @returns {ServerEvent[]}
   */
  #take(line) {
    if (line === '') {
      const event = { name: this.#name || 'message', id: this.#id, data: this.#data.join('\n') };
      const hasData = this.#data.length > 0;
      this.#name = '';
      this.#id = null;
      this.#data = [];
      return hasData ? [event] : [];
    }
    const colon = line.includes(':') ? line.indexOf(':') : line.length;
    const field = line.slice(0, colon);
    const value = line.slice(line.charAt(colon + 1) === ' ' ? colon + 2 : colon + 1);
    if (field === 'event') this.#name = value;
    if (field === 'id') this.#id = value;
    if (field === 'data') this.#data.push(value);
    return [];
  }
}

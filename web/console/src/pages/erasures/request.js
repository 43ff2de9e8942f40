// Turns the form of an erasure into the API's body, and into the same command.

import { commandLine, quote } from '../../kit/shell.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @typedef {{ body: Schemas['ErasureSelection'], command: string | undefined }} ErasureRequest */

const FILE_BYTES_MAX = 2 << 20;

/** Throws an error that tells the user what to mend. @param {FormData} form @returns {Promise<ErasureRequest>} */
export async function requestOf(form) {
  const parts = (/** @type {string} */ name, /** @type {RegExp} */ between) => String(form.get(name)).split(between).map((it) => it.trim()).filter(Boolean);
  // A comma between braces belongs to a pattern such as a{1,3}.
  const [topics, keys] = [parts('topics', /,(?![^{]*\})/), parts('keys', /\n/)];
  const file = /** @type {File} */ (form.get('file'));
  if (Boolean(file.name) === keys.length > 0) throw new Error('Either type the keys, or choose a file of them.');
  if (file.size > FILE_BYTES_MAX) throw new Error('The file is larger than 2 MiB. Split it, or use the command line.');
  const body = { topics, keys, dead_letters: !form.has('no-dead-letters') };
  /** @param {string[]} key @param {Record<string, string | boolean | undefined>} [flags] */
  const command = (key, flags) => commandLine('key erase', [topics.join(','), ...key], { 'no-dead-letters': !body.dead_letters, ...flags });
  if (file.name) {
    const column = String(form.get('column')).trim() || undefined;
    const encoded = btoa(Array.from(new Uint8Array(await file.arrayBuffer()), (byte) => String.fromCharCode(byte)).join(''));
    return { body: { ...body, file_base64: encoded, column }, command: command([], { 'keys-from': file.name, column }) };
  }
  if (keys.length === 1) return { body, command: command(keys) };
  // In a file, these characters would be read as CSV.
  if (keys.some((key) => /[",;\t]/.test(key))) return { body, command: undefined };
  return { body, command: `printf '%s\\n' ${keys.map(quote).join(' ')} | ${command([], { 'keys-from': '-', yes: true })}` };
}

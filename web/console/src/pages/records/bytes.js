// Converts between the forms of a key or a value: the API's JSON, bytes, and hex.

/** @typedef {string | {base64: string} | null} Content A key or a value as the API writes it. */

const BYTES_PER_LINE = 8;

/**
 * @param {string | {base64: string}} content
 * @returns {Uint8Array<ArrayBuffer>}
 */
export function bytesOf(content) {
  if (typeof content === 'string') return new TextEncoder().encode(content);
  return Uint8Array.from(atob(content.base64), (char) => char.charCodeAt(0));
}

/** @param {Uint8Array} bytes */
export function base64Of(bytes) {
  return btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(''));
}

/**
 * Returns the bytes as text. A byte that is not part of a UTF-8 character becomes U+FFFD.
 * @param {string | {base64: string}} content
 */
export function textOf(content) {
  return typeof content === 'string' ? content : new TextDecoder('utf-8', { ignoreBOM: true }).decode(bytesOf(content));
}

/**
 * Returns two digits for each byte, with spaces between them.
 * @param {Uint8Array} bytes
 */
export function hexOf(bytes) {
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, '0')).join(' ');
}

/**
 * Returns the bytes that pairs of hex digits stand for, or null if `text` holds anything else but white space.
 * @param {string} text
 */
export function parseHex(text) {
  const digits = text.replace(/\s/g, '');
  if (digits.length % 2 !== 0 || /[^\da-f]/i.test(digits)) return null;
  return Uint8Array.from(digits.match(/../g) ?? [], (pair) => Number.parseInt(pair, 16));
}

/**
 * Returns lines of the form `0008  68 69 00 ff   hi..`: the position, the bytes, and those that are printable ASCII.
 * @param {Uint8Array} bytes
 */
export function hexDump(bytes) {
  const lines = [];
  for (let at = 0; at < bytes.length; at += BYTES_PER_LINE) {
    const line = bytes.subarray(at, at + BYTES_PER_LINE);
    const ascii = Array.from(line, (byte) => (byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : '.')).join('');
    lines.push(`${at.toString(16).padStart(4, '0')}  ${hexOf(line).padEnd(BYTES_PER_LINE * 3)} ${ascii}`);
  }
  return lines.join('\n');
}

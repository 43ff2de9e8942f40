// Makes users' text safe to read: characters that hide or reorder other text become escapes.

/** Control characters, line separators, direction marks and other invisible characters. Joiners stay: scripts need them. */
export const INVISIBLE = /[\p{Cc}\p{Cs}\p{Zl}\p{Zp}\p{Bidi_Control}\u00ad\u200b\u2060-\u2064\ufeff\u{e0000}-\u{e007f}]/gu;

/** @type {Record<string, string>} */
const SHORT = { '\n': '\\n', '\r': '\\r', '\t': '\\t' };

/** Returns `text` with escapes such as `\n` and `\u202e`. With `lines`, line feeds and tabs stay. @param {string} text */
export function shown(text, { lines = false } = {}) {
  return text.replace(INVISIBLE, (character) => {
    if (lines && (character === '\n' || character === '\t')) return character;
    const digits = (character.codePointAt(0) ?? 0).toString(16);
    return SHORT[character] ?? (digits.length > 4 ? `\\u{${digits}}` : `\\u${digits.padStart(4, '0')}`);
  });
}

/** Like `shown`, but doubles backslashes, so that `unescaped` returns the same text. @param {string} text */
export function escaped(text) {
  return shown(text.replaceAll('\\', '\\\\'));
}

/** Reads the escapes that `escaped` writes. Throws an error for any other backslash. @param {string} text */
export function unescaped(text) {
  return text.replace(/\\(?:u([\da-f]{4})|u\{([\da-f]{1,5})\}|.?)/gis, (escape, four, more) => {
    if (four ?? more) return String.fromCodePoint(Number.parseInt(four ?? more, 16));
    const character = escape === '\\\\' ? '\\' : Object.keys(SHORT).find((short) => SHORT[short] === escape);
    if (!character) throw new Error(`“${escape}” is not an escape. Write a backslash as \\\\.`);
    return character;
  });
}

/** Writes a message of the broker as a sentence, with a capital and a full stop. @param {string} message */
export function sentence(message) {
  const text = shown(message.trim(), { lines: true }).replace(/^[a-z](?=[a-z]* )/, (first) => first.toUpperCase());
  return /[.!?]$/.test(text) ? text : `${text}.`;
}

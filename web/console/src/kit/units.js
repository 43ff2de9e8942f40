// Reads durations and sizes as the program's flags do. `basics/src/units.rs` defines the spellings.

/** @type {Record<string, number>} */
const MILLISECONDS = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000, w: 604_800_000 };
const BARE_NUMBER = /^(\d+(\.\d*)?|\.\d+)$/;
const DURATION_PART = /(\d+(?:\.\d*)?|\.\d+)\s*(ms|[smhdw])\s*/gy;
const SIZE = /^([\d_]*)(?:\.(\d*))?\s*(?:b?|([kmgt])(b|i|ib|))$/;

/**
 * Returns the milliseconds of a duration such as `1h30m`, or NaN. A number without a unit counts seconds.
 * @param {string} text
 */
export function millisecondsOf(text) {
  // `M` may be meant as months.
  if (/M(?![sS])/.test(text)) return NaN;
  const typed = text.trim().toLowerCase();
  if (BARE_NUMBER.test(typed)) return Number(typed) * 1000;
  const parts = [...typed.matchAll(DURATION_PART)];
  if (!typed || parts.map(([part]) => part).join('') !== typed) return NaN;
  return parts.reduce((sum, [, amount, unit = '']) => sum + Number(amount) * (MILLISECONDS[unit] ?? NaN), 0);
}

/**
 * Returns a size such as `1.5GB`, rounded to the nearest byte. Returns NaN for any other text, and for a size that a
 * number cannot hold exactly.
 * @param {string} text
 */
export function bytesOf(text) {
  const [, whole = '', fraction = '', prefix, suffix] = SIZE.exec(text.trim().toLowerCase()) ?? [];
  const digits = whole.replaceAll('_', '') + fraction;
  if (!digits) return NaN;
  const factor = (suffix === 'b' ? 1000n : 1024n) ** BigInt(prefix ? 'kmgt'.indexOf(prefix) + 1 : 0);
  const scale = 10n ** BigInt(fraction.length);
  const bytes = Number((BigInt(digits) * factor + scale / 2n) / scale);
  return Number.isSafeInteger(bytes) ? bytes : NaN;
}

/**
 * Returns the trimmed text of a field. Throws for a number without a unit, which a setting would take for milliseconds or bytes.
 * @param {string} label @param {string} text @param {string} unit A likely one.
 */
export function withUnit(label, text, unit) {
  const typed = text.trim();
  if (BARE_NUMBER.test(typed) && Number(typed) > 0) throw new Error(`“${label}” needs a unit, as in ${typed}${unit}.`);
  return typed;
}

// The user's choices of colours, time zone and how each topic is read, which the browser keeps.

/** @typedef {'theme' | 'zone' | `read.${string}`} Name */

/** @type {Map<Name, string>} */
const chosen = new Map();

/** Returns a choice, or '' for the default. @param {Name} name */
export function preference(name) {
  if (!chosen.has(name)) chosen.set(name, stored((storage) => storage.getItem(`flowstone.${name}`)) ?? '');
  return chosen.get(name) ?? '';
}

/** @param {Name} name @param {string} value */
export function prefer(name, value) {
  chosen.set(name, value);
  stored((storage) => (value ? storage.setItem(`flowstone.${name}`, value) : storage.removeItem(`flowstone.${name}`)));
}

/** Uses the browser's storage. If that is turned off, choices last as long as the tab. @template T @param {(storage: Storage) => T} use */
function stored(use) {
  try {
    return use(localStorage);
  } catch {
    return undefined;
  }
}

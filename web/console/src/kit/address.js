// Writes and reads the URL's fragment, which holds the whole view: `#/topics/orders?from=-10`.

/** @typedef {Record<string, string | number | bigint | boolean | null | undefined>} Changes Empty values remove a name. */

/** Returns the link to a view. @param {(string | number)[]} path @param {Changes} [query] */
export function href(path, query = {}) {
  const search = new URLSearchParams();
  for (const [name, value] of Object.entries(query)) {
    if (value !== null && value !== undefined && value !== false && value !== '') search.set(name, String(value));
  }
  return `#/${path.map(encodeURIComponent).join('/')}${search.size ? `?${search}` : ''}`;
}

/** Reads a fragment. A segment with a damaged escape is taken as it is. @param {string} fragment */
export function parseAddress(fragment) {
  const [, path = '', query = ''] = /^#?\/?([^?]*)\??(.*)$/s.exec(fragment) ?? [];
  return { path: path.split('/').filter(Boolean).map(decode), query: new URLSearchParams(query) };
}

/** Opens a view. @param {string} link */
export function go(link) {
  location.hash = link;
}

/** @param {string} segment */
function decode(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

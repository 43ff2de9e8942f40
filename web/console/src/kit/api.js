// Calls the HTTP API. The types come from web/openapi.json; `tests/console/run` generates them.

import { parseExact, stringifyExact } from './json.js';

/** @import { components, paths } from 'flowstone-api' */
/** @typedef {components['schemas']} Schemas */
/** @typedef {'get' | 'post' | 'put' | 'patch' | 'delete'} Method */
/**
 * @template {Method} M
 * @typedef {{ [P in keyof paths]: paths[P] extends Record<M, object> ? P : never }[keyof paths]} PathOf
 */
/**
 * @template Operation
 * @typedef {Operation extends { responses: infer R }
 *   ? R[keyof R & (200 | 201 | 202 | 204)] extends infer Success
 *     ? Success extends { content: { 'application/json': infer Body } } ? Body : undefined
 *     : never
 *   : never} Answer
 */
/**
 * @template Operation
 * @typedef {(Operation extends { parameters: infer P } ? Omit<P, 'header' | 'cookie'> : never) & {
 *   body?: Operation extends { requestBody?: { content: { 'application/json': infer Body } } } ? Body : never,
 *   signal?: AbortSignal,
 * }} Input
 */
/**
 * @typedef {object} RawInput
 * @property {Record<string, string | number>} [path]
 * @property {Record<string, unknown>} [query] Empty values are left out; an array repeats its name.
 * @property {unknown} [body] A string or Blob is sent as it is, and anything else as JSON.
 * @property {Record<string, string>} [headers]
 * @property {AbortSignal} [signal]
 */

/** A GET that takes longer fails, so that a broker that hangs does not leave old data looking current. */
const GET_TIMEOUT_MS = 30_000;

/** A refusal by the API, or with `status` 0 a request that got no answer. */
export class ApiError extends Error {
  /** @param {number} status @param {string} message @param {{ error?: { code?: string, kind?: string } }} [body] */
  constructor(status, message, body) {
    super(message);
    this.status = status;
    this.code = body?.error?.code ?? '';
    this.kind = body?.error?.kind ?? '';
    /** @type {unknown} The whole answer. */
    this.body = body;
  }
}

/** Turns whatever was thrown into an Error. @param {unknown} thrown */
export function asError(thrown) {
  return thrown instanceof Error ? thrown : new Error(String(thrown));
}

let loginEnded = () => {};
let unanswered = false;

/** Returns whether the broker could not be reached, and has answered nothing since. */
export function isUnanswered() {
  return unanswered;
}

/** Sets the function that is called when the API answers 401 outside of logging in. @param {() => void} listener */
export function onLoginEnded(listener) {
  loginEnded = listener;
}

/** Returns a route's address relative to `api/v1/`. @param {string} template @param {RawInput} input */
export function route(template, { path = {}, query = {} } = {}) {
  const search = new URLSearchParams();
  const filled = template.slice(1).replace(/\{(\w+)\}/g, (_, name) => {
    const value = String(path[name]);
    // Browsers and proxies rewrite dots and slashes in a path, even escaped ones.
    if (!/^(\.{0,2}|-)$|[^\w.:@-]/.test(value)) return encodeURIComponent(value);
    search.set('name', value);
    return '-';
  });
  for (const [name, values] of Object.entries(query)) {
    for (const value of [values].flat()) {
      if (value !== null && value !== undefined && value !== '') search.append(name, String(value));
    }
  }
  return search.size ? `${filled}?${search}` : filled;
}

/** Returns a route's whole URL, under whatever prefix a proxy serves the console. @param {keyof paths} template @param {RawInput} [input] */
function url(template, input) {
  return new URL(`../api/v1/${route(template, input)}`, document.baseURI).href;
}

/** Sends a request, and returns the response if it is a success. @param {string} method @param {keyof paths} template @param {RawInput} [input] */
function raw(method, template, input = {}) {
  return send(method, url(template, input), input, template.startsWith('/session'));
}

/** Calls a route of the schema registry, whose API is at the root. @param {string} method @param {string} path @param {RawInput} [input] */
async function registry(method, path, input = {}) {
  const address = new URL(`../${route(`/${path}`, input)}`, document.baseURI).href;
  return parseExact(await (await send(method, address, method === 'GET' ? withTimeout(input) : input, false)).text());
}

/** Gets a part of the manual, which is served beside the console's files. @param {string} path @param {RawInput} input */
async function manual(path, input) {
  const address = new URL(`manual/${route(`/${path}`, input)}`, document.baseURI).href;
  return parseExact(await (await send('GET', address, withTimeout(input), false)).text());
}

/** @param {RawInput} input */
function withTimeout(input) {
  return { ...input, signal: AbortSignal.any([AbortSignal.timeout(GET_TIMEOUT_MS), ...(input.signal ? [input.signal] : [])]) };
}

/** @param {string} method @param {string} address @param {RawInput} input @param {boolean} isAboutLogin */
async function send(method, address, input, isAboutLogin) {
  const { body, signal } = input;
  const asItIs = body === undefined || typeof body === 'string' || body instanceof Blob;
  const response = await fetch(address, {
    method: method.toUpperCase(),
    headers: { ...(asItIs ? {} : { 'content-type': 'application/json' }), ...input.headers },
    body: asItIs ? body : stringifyExact(body),
    cache: 'no-store',
    signal,
  }).catch((error) => {
    if (signal?.aborted && signal.reason?.name !== 'TimeoutError') throw error;
    // One slow request says nothing about the broker.
    unanswered ||= !signal?.aborted;
    const outcome = method.toUpperCase() === 'GET' ? '' : ' The change may or may not have been made.';
    throw new ApiError(0, `The broker that serves this console does not answer.${outcome}`);
  });
  unanswered = false;
  if (response.ok) return response;
  if (response.status === 401 && !isAboutLogin) loginEnded();
  // A proxy in front of the broker answers with a page of its own.
  const answer = /** @type {{ error?: { code?: string, message?: string }, message?: string } | undefined} */ (
    await response.text().then(parseExact).catch(() => undefined)
  );
  const message = answer?.error?.message ?? answer?.message ?? `The server answered with status ${response.status}.`;
  throw new ApiError(response.status, message, answer);
}

/**
 * @template {Method} M
 * @param {M} method
 * @returns {<P extends PathOf<M>>(template: P, input?: Input<paths[P][M]>) => Promise<Answer<paths[P][M]>>}
 */
function caller(method) {
  return async (template, typedInput) => {
    const input = /** @type {RawInput} */ ({ ...typedInput });
    const text = await (await raw(method, template, method === 'get' ? withTimeout(input) : input)).text();
    return /** @type {never} */ (text ? parseExact(text) : undefined);
  };
}

export const api = {
  get: caller('get'),
  post: caller('post'),
  put: caller('put'),
  patch: caller('patch'),
  delete: caller('delete'),
  manual,
  raw,
  registry,
  url,
};

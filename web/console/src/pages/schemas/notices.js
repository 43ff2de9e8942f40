// What the pages of schemas say when the cluster's registry cannot be used, or is not the one that records use.

import { ApiError } from '../../kit/api.js';
import { h } from '../../kit/dom.js';
import { empty } from '../../kit/states.js';
import { prose } from '../../kit/prose.js';
import { usesOtherRegistry } from './registry.js';

/** Explains a refusal because of a topic with the registry's name. @param {Error | undefined} error */
export function unavailable(error) {
  return error instanceof ApiError && error.code === 'UNSUPPORTED' && empty('The schema registry is not available', prose(error.message));
}

export function otherRegistryNotice() {
  return usesOtherRegistry() && h('div.card.read-only', h('p',
    h('b', 'This broker decodes and encodes records with another registry. '),
    'Its setting ', h('code', 'http.registry'), ' names it. This page shows the cluster’s own, in which an id may mean another schema.'));
}

// Which cluster the console shows. Pages, titles and commands name it, so that nobody takes it for another.

import { shown } from './text.js';

/** The beginning of an id that `--expect-cluster` takes for the whole. */
const ID_CHARS = 8;

let current = { id: '', name: '' };

/** @param {{ cluster?: string, cluster_name?: string | null }} session */
export function setCluster({ cluster, cluster_name: name }) {
  current = { id: cluster?.slice(0, ID_CHARS) ?? '', name: name ?? '' };
}

/** Returns the name, which is empty if the cluster has none, and the beginning of the id. */
export function cluster() {
  return current;
}

/** Returns the name for people, or else the beginning of the id. */
export function clusterLabel() {
  return shown(current.name) || current.id;
}

/** Names the browser's tab. @param {string} page */
export function setTitle(page) {
  const title = [page, clusterLabel(), 'Flowstone'].filter(Boolean).join(' · ');
  if (document.title !== title) document.title = title;
}

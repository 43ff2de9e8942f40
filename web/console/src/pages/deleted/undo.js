// Says whether a deletion can be undone, and offers Undo on the pages of topics and queues.

import { go, href } from '../../kit/address.js';
import { asError } from '../../kit/api.js';
import { button } from '../../kit/controls.js';
import { dialog } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { clock, day, zone } from '../../kit/format.js';
import { refreshAll } from '../../kit/poll.js';
import { failure } from '../../kit/states.js';
import { shown } from '../../kit/text.js';
import { toast } from '../../kit/toast.js';
import { bringBack, explainTakenName, undeletedText } from './changes.js';
import { idOf, isTopic, kindOf, livingHref, mayNot, named, undelete } from './kept.js';

/** @import { Page } from '../../kit/page.js' */
/** @import { Kept, Kind } from './kept.js' */
/** @typedef {{ can_be_undone?: boolean | null, kept_until_ms?: number | null }} Deletion The answer to a deletion, or to its dry run. */

/** The sentence of a deletion's dialog. @param {Kind} kind @param {Deletion} plan */
export function undoOutlook(kind, { can_be_undone: canBeUndone, kept_until_ms: until }) {
  if (canBeUndone === false) return h('b', 'This cannot be undone.');
  if (!canBeUndone) return h('b', 'It is not known whether this can be undone.');
  return `You can undo this until ${minute(until)}${kind === 'topic' ? ', unless a disk runs short before' : ''}.`;
}

/** The message after a deletion. @param {string} name @param {Deletion} deletion */
export function deletedText(name, { can_be_undone: canBeUndone }) {
  return `Deleted ${shown(name)}${canBeUndone === false ? ' for good' : ''}`;
}

/** Opens the list of topics or queues, which offers Undo. @param {Kind} kind @param {string} name @param {string | undefined} id @param {Deletion} deletion */
export function leaveDeleted(kind, name, id, { can_be_undone: canBeUndone }) {
  go(href([`${kind}s`], canBeUndone === false ? {} : { deleted: name, id }));
}

/** Offers Undo for the deletion that the address of a list names. @param {Page} page @param {Kind} kind */
export function undoAfterDeletion(page, kind) {
  return page.get('deleted') !== '' && undoOffer(page, kind, page.get('deleted'), page.get('id'));
}

/** @type {WeakMap<Page, Map<string, Offer>>} A page's offers by name. Each begins to poll when it is first drawn. */
const offers = new WeakMap();

/**
 * Offers Undo while the cluster keeps a deleted topic or queue with this name.
 * @param {Page} page @param {Kind} kind @param {string} name
 * @param {string} [id] By default the last that was deleted.
 */
export function undoOffer(page, kind, name, id) {
  const ofPage = offers.get(page) ?? new Map();
  offers.set(page, ofPage);
  if (!ofPage.has(name)) ofPage.set(name, new Offer(page, kind, name));
  return /** @type {Offer} */ (ofPage.get(name)).view(id);
}

class Offer {
  #candidates;
  #isBusy = false;
  /** @type {Error | undefined} Why Undo has failed. The dialog is offered then, which can give another name. */
  #error;

  /** @param {Page} page @param {Kind} kind @param {string} name */
  constructor(page, kind, name) {
    this.#candidates = page.poll((signal) => named(kind, name, signal), { key: () => '' });
  }

  /** @param {string} [id] */
  view(id) {
    const kept = this.#candidates.data?.find((candidate) => !id || idOf(candidate) === id);
    if (!kept) return undefined;
    const hasRisks = isTopic(kept) && (kept.state === 'incomplete' || kept.missed_erasure_at_ms !== null);
    const options = { end: true, disabled: mayNot(kept, 'read') };
    return [
      h('div.card.read-only',
        h('p', h('b', `The ${kindOf(kept)} `, h('span.m', shown(kept.name)), ' was deleted. '), `It can come back until ${minute(kept.kept_until_ms)}.`),
        hasRisks || this.#error ? button('Bring back…', () => bringBack(kept), options) : button('Undo', () => this.#undo(kept), options)),
      this.#error && failure(this.#error),
    ];
  }

  /** @param {Kept} kept */
  async #undo(kept) {
    if (this.#isBusy) return;
    this.#isBusy = true;
    try {
      const undeleted = await undelete(kept).catch(explainTakenName);
      const outcome = undeletedText(undeleted);
      if (typeof outcome === 'string') toast(outcome);
      else await dialog(`Bring back ${kept.name}`, (close) => h('div.form', outcome, h('div.row.buttons', button('Close', close, { main: true }))));
      go(livingHref(kindOf(kept), undeleted.name));
    } catch (error) {
      this.#error = asError(error);
    }
    this.#isBusy = false;
    refreshAll();
  }
}

/** 2026-12-28 14:29 UTC @param {number | null | undefined} moment */
function minute(moment) {
  return `${day(moment)} ${clock(moment, 'minutes')} ${zone(Number(moment))}`;
}

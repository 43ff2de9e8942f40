// The dialogs that bring a deleted topic or queue back, and that remove it for good.

import { go } from '../../kit/address.js';
import { change } from '../../kit/dialog.js';
import { h } from '../../kit/dom.js';
import { check, field } from '../../kit/fields.js';
import { ago, time } from '../../kit/format.js';
import { warning } from '../../kit/layout.js';
import { prose } from '../../kit/prose.js';
import { commandLine } from '../../kit/shell.js';
import { sentence, shown } from '../../kit/text.js';
import { idOf, isTopic, kindOf, livingHref, purge, undelete } from './kept.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Values } from '../../kit/dialog.js' */
/** @import { Kept, Undeleted } from './kept.js' */

/** @param {Kept} kept */
export async function bringBack(kept) {
  const kind = kindOf(kept);
  /** @param {Values} values */
  const options = ({ name, loss, erasures }) => ({
    as: name?.trim() && name !== kept.name ? name.trim() : undefined,
    accept_loss: Boolean(loss),
    without_erasures: Boolean(erasures),
  });
  const undeleted = await change({
    title: `Bring back ${kept.name}`,
    verb: `Bring back ${kind}`,
    intro: [
      deletionText(kept),
      isTopic(kept)
        ? ' It comes back with its records, its settings, its groups’ offsets and its queues’ progress.'
        : ' It comes back with its settings and its progress.',
    ],
    fields: () => [
      field('Name', 'name', { placeholder: shown(kept.name), hint: 'Leave it empty to keep the old name. Give another if that is taken.' }),
      isTopic(kept) && risks(kept),
    ],
    command: (values) => {
      const { as, accept_loss: loss, without_erasures: erasures } = options(values);
      return commandLine(`${kind} undelete`, [kept.name], { id: idOf(kept), as, 'accept-loss': loss, 'without-erasures': erasures });
    },
    run: (values) => undelete(kept, options(values)).catch(explainTakenName),
    done: undeletedText,
  });
  if (undeleted) go(livingHref(kind, undeleted.name));
}

/** @param {Kept} kept */
export function removeNow(kept) {
  const kind = kindOf(kept);
  return change({
    title: `Remove deleted ${kind} ${kept.name}`,
    verb: 'Remove for good',
    danger: true,
    confirm: kept.name,
    intro: [
      deletionText(kept),
      isTopic(kept) ? ' Its records leave the brokers’ disks now. ' : ' Its settings and its progress are removed now. ',
      h('b', 'This cannot be undone.'),
      ` A living ${kind} with this name is not affected.`,
    ],
    command: () => commandLine(`${kind} purge`, [kept.name], { id: idOf(kept) }),
    run: () => purge(kept),
    done: () => `Removed ${shown(kept.name)} for good`,
  });
}

/** Returns a string, unless there are warnings that the user must read. @param {Undeleted} undeleted */
export function undeletedText({ name, warnings = [] }) {
  const text = `Brought back ${shown(name)}`;
  return warnings.length > 0 ? [h('p', `${text}.`), warnings.map((message) => h('p.warn', prose(message)))] : text;
}

/** The API's message names a flag of the command, which the form has as a field. @param {Error & { code?: string }} error @returns {never} */
export function explainTakenName(error) {
  throw error.code?.endsWith('_ALREADY_EXISTS') ? new Error('That name is taken. Bring it back under another name.') : error;
}

/** Tells this deletion from others of the same name. @param {Kept} kept */
function deletionText({ deleted_by: principal, deleted_at_ms: moment }) {
  return `${shown(principal)} deleted it ${ago(moment)}.`;
}

/** Says what bringing a topic back can cost, with a box that accepts it. @param {Schemas['KeptTopic']} topic */
function risks({ state, detail, missed_erasure_at_ms: erasedAt }) {
  return [
    state !== 'whole' && [
      warning(state === 'incomplete' ? 'The topic is incomplete. ' : 'It is not known whether the topic is whole. ', detail && sentence(detail)),
      state === 'incomplete' && check('Accept the loss', 'loss', { required: true, hint: 'Each incomplete partition gets a range of lost records.' }),
    ],
    erasedAt !== null && [
      warning(`A key was erased under this name at ${time(erasedAt)}. The erasure has not reached this deleted topic.`),
      check('Bring it back with the erased keys', 'erasures', { required: true, hint: 'Needs the role admin. Erase the keys again afterwards.' }),
    ],
  ];
}

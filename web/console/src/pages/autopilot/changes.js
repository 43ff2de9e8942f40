// The dialogs that pause and resume the autopilot.

import { api } from '../../kit/api.js';
import { change } from '../../kit/dialog.js';
import { refusal } from '../../kit/session.js';
import { commandLine } from '../../kit/shell.js';

/** @import { Schemas } from '../../kit/api.js' */

/** Returns why the user cannot pause the autopilot or maintain a broker, if so. @param {Schemas['Autopilot']} it */
export function whyNot({ allowed }) {
  return refusal(allowed, { operation: 'alter' });
}

export function pause() {
  return change({
    title: 'Pause the autopilot',
    verb: 'Pause',
    intro: 'It begins nothing until you resume it, not even for a dead broker. Moves under way continue.',
    command: () => commandLine('autopilot pause', []),
    run: () => api.post('/autopilot/pause'),
    done: () => 'The autopilot is paused',
  });
}

export function resume() {
  return change({
    title: 'Resume the autopilot',
    verb: 'Resume',
    intro: 'If its mode is on, it carries out its advice.',
    command: () => commandLine('autopilot resume', []),
    run: () => api.delete('/autopilot/pause'),
    done: () => 'The autopilot is not paused any more',
  });
}

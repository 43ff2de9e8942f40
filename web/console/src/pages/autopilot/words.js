// Says in sentences what the autopilot does, and what holds it up.

import { href } from '../../kit/address.js';
import { duration, plural } from '../../kit/format.js';
import { sentence } from '../../kit/text.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Cause } from '../../kit/layout.js' */

/** By default a topic has a replica on every broker, up to this many. */
const USUAL_REPLICAS = 3;

/** @param {Schemas['Autopilot']} it @returns {[title: string, text: string]} */
export function modeText({ mode, paused, dead_after_ms: deadAfter, brokers }) {
  const also = paused ? ' It is also paused.' : '';
  if (mode === 'off') return ['Off.', `It neither moves nor advises until the setting autopilot.mode is on.${also}`];
  if (mode === 'advise') return ['Advises only.', `It moves nothing until the setting autopilot.mode is on.${also}`];
  if (mode !== 'on') return ['Unknown mode.', 'The controller runs a newer release than this broker.'];
  if (paused) return ['Paused.', 'It begins nothing, not even for a dead broker. Moves under way continue.'];
  const members = brokers.filter(({ draining }) => !draining).length;
  const limit = members <= USUAL_REPLICAS
    ? ` With ${plural(members, 'broker')} it cannot heal a partition that has ${plural(members, 'replica')}: add a broker for that.`
    : '';
  return ['On.', `It balances load and disks. If a broker is dead for ${duration(deadAfter)}, it gives its replicas to brokers that lack them.${limit}`];
}

/** @param {Schemas['AutopilotObstacle']} obstacle @returns {Cause} */
export function asCause({ rule, what, remedy, broker }) {
  return {
    level: 'warn',
    title: rule === 'heal' ? 'Cannot heal.' : 'Obstacle.',
    text: [sentence(what), remedy && ` ${sentence(remedy)}`],
    action: broker === null ? undefined : [`Broker ${broker}`, href(['brokers', broker])],
  };
}

// Converts the value of an input of the type `datetime-local`, in the zone in which the console shows times.

import { clock, day, zoneOffset } from '../../kit/format.js';

/** @param {number | null} time */
export function toInput(time) {
  return time === null ? '' : `${day(time)}T${clock(time)}`;
}

/** @param {string} value */
export function fromInput(value) {
  const asUtc = Date.parse(`${value}Z`);
  // The zone's offset depends on the time that is sought, so it is first estimated.
  return asUtc - zoneOffset(asUtc - zoneOffset(asUtc));
}

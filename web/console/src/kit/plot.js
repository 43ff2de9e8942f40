// The geometry of charts: scales, gaps and paths.

/** @typedef {readonly [time: number, value: number | null]} Point */
/** @typedef {[time: number, value: number]} Sample */

/** Round durations in seconds whose halves are round too. */
const TIME_TOPS = [1, 2, 4, 10, 20, 30, 60, 120, 240, 360, 600, 1200, 1800, 3600, 7200, 14_400, 21_600, 43_200, 86_400];
const DAY_MS = 86_400_000;

/** Returns a round number for the top of a scale, whose half is round too. @param {number} largest @param {string} [scale] `time` for milliseconds. @returns {number} */
export function scaleTop(largest, scale) {
  if (scale === 'time' && largest > 1000) {
    const seconds = TIME_TOPS.find((top) => top * 1000 >= largest);
    return seconds ? seconds * 1000 : scaleTop(largest / DAY_MS) * DAY_MS;
  }
  if (!(largest > 0)) return scale === 'bytes' ? 1000 : 10;
  const power = 10 ** Math.floor(Math.log10(largest));
  return ([1, 2, 3, 4, 6, 8].find((step) => step * power >= largest) ?? 10) * power;
}

/** Returns the usual distance between points, in milliseconds. @param {readonly Point[]} points */
export function stepOf(points) {
  const steps = points.slice(1).map(([time], index) => time - (points[index]?.[0] ?? time)).sort((a, b) => a - b);
  return steps[(steps.length - 1) >> 1] ?? Infinity;
}

/** Splits the points between `from` and `to` where a value is null or points are missing. @param {readonly Point[]} points @param {number} from @param {number} to */
export function runs(points, from, to) {
  const longest = stepOf(points) * 1.9;
  /** @type {Sample[][]} */
  const found = [];
  let previous = NaN;
  for (const [time, value] of points) {
    if (value === null || time < from || time > to) {
      previous = NaN;
      continue;
    }
    if (!(time - previous <= longest)) found.push([]);
    found.at(-1)?.push([time, Number(value)]);
    previous = time;
  }
  return found;
}

/** Returns the value of the point nearest to `time`, or null in a gap. @param {readonly Point[]} points @param {number} time */
export function valueAt(points, time) {
  let [distance, found] = /** @type {[number, number | null]} */ ([stepOf(points), null]);
  for (const [at, value] of points) {
    if (Math.abs(at - time) < distance) [distance, found] = [Math.abs(at - time), value];
  }
  return found;
}

/**
 * Returns the SVG paths of a line and of the area below it, in a box that is 100 wide and `height` high.
 * @param {Sample[][]} samples @param {{ from: number, to: number, top: number, height: number }} box
 */
export function paths(samples, { from, to, top, height }) {
  let [line, area] = ['', ''];
  for (const run of samples) {
    const xs = run.map(([time]) => ((time - from) * 100 / (to - from || 1)).toFixed(2));
    const through = run.map(([, value], index) => `${xs[index]} ${(height - 1 - Math.min(value / top, 1) * (height - 2)).toFixed(1)}`).join('L');
    // A step of no length draws a dot, so that a single sample can be seen.
    line += `M${through}h0`;
    area += `M${through}V${height}H${xs[0]}Z`;
  }
  return { line, area };
}

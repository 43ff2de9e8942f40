// The console reads durations and sizes as the program does.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';

import { bytesOf, millisecondsOf } from '../../web/console/src/kit/units.js';
import { timeOf } from '../../web/console/src/pages/records/selection.js';
import { unit } from './support/harness.js';

unit('durations and sizes have the meanings that the program gives them', () => {
  const table = readFileSync(new URL('../../basics/src/units/spellings.txt', import.meta.url), 'utf8');
  const rows = [...table.matchAll(/^(duration|size) \[(.*)\] (\w+)$/gm)];
  assert.ok(rows.length > 100, `${rows.length} rows`);
  for (const [row, kind, text, meaning] of rows) {
    const expected = Number(meaning);
    if (kind === 'size') {
      assert.equal(bytesOf(text), Number.isSafeInteger(expected) ? expected : NaN, row);
    } else if (meaning === 'refused') {
      // The API refuses a duration that is too long.
      assert.ok(!(millisecondsOf(text) < 2 ** 64), row);
    } else {
      assert.ok(Math.abs(millisecondsOf(text) * 1e6 - expected) <= 1 + expected * 1e-15, row);
    }
  }
});

unit('a position may lie any duration before now', () => {
  const times = ['@-10', '@-1w', '@-1h30m', '@-1.5h', '@-5MS', '@-1M', '@-1y', '@-'].map((position) => timeOf(position, 0));
  assert.deepEqual(times, [-10_000, -604_800_000, -5_400_000, -5_400_000, -5, null, null, null]);
});

// Runs the tests of all files in one process, so that they share one cluster and one browser.

import { readdirSync } from 'node:fs';

import { collect, runCollected } from './support/harness.js';

// The tests that kill brokers come last: the others expect a healthy cluster.
const files = readdirSync(import.meta.dirname).filter((name) => name.endsWith('.test.js'));
for (const file of files.sort((a, b) => a.includes('faults') - b.includes('faults'))) {
  await collect(file, () => import(`./${file}`));
}
runCollected(process.argv.slice(2));

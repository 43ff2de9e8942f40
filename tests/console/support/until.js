// Waits for a condition.

import { setTimeout as sleep } from 'node:timers/promises';

/** How long anything may take. It is generous, because it only matters when a test fails. */
export const PATIENCE_MS = 30_000;

/** Calls `probe` until it returns something truthy without throwing, and returns that. */
export async function until(probe, what = String(probe), patience = PATIENCE_MS) {
  const deadline = Date.now() + patience;
  for (;;) {
    let cause;
    try {
      const found = await probe();
      if (found) return found;
    } catch (error) {
      cause = error;
    }
    if (Date.now() > deadline) throw new Error(`waited in vain for: ${what}`, { cause });
    await sleep(50);
  }
}

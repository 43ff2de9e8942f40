// A light load that looks like a small shop: topics, producers, groups that keep up and one that falls behind.

const TOPICS = { orders: 6, payments: 6, clicks: 8, inventory: 3, shipments: 3, returns: 1 };
const REASONS = ['card_declined', 'card_expired', 'address_unknown', 'out_of_stock'];
const TICK_MS = 500;

let seed = 7;
const below = (limit) => (seed = seed * 16807 % 2147483647) % limit;
let orders = 880_000;

function order(timestamp) {
  orders += 1;
  const failed = below(40) === 0;
  const value = [
    `{"order_id":73314510714${17_000_000 + orders}`,
    `"status":"${failed ? 'failed' : ['paid', 'placed', 'shipped'][below(3)]}"`,
    `"reason":${failed ? `"${REASONS[below(4)]}"` : null}`,
    `"total":${10 + below(400)}.${below(10)}0`,
    `"customer":{"id":"c-${10_000 + below(80_000)}","country":"${['DE', 'FR', 'US', 'JP'][below(4)]}"}}`,
  ].join(',');
  const headers = [{ key: 'trace-id', value: (below(2 ** 30) * 7919).toString(16) }, { key: 'source', value: 'checkout' }];
  return `${JSON.stringify({ key: `o-${orders}`, value, headers, timestamp })}\n`;
}

/** Fills the cluster, and keeps the load running until the cluster stops. */
export async function runShop(cluster) {
  for (const [name, partitions] of Object.entries(TOPICS)) await cluster.api('POST', 'topics', { name, partitions });
  const earlier = Array.from({ length: 3600 }, (_, second) => (
    Array.from({ length: Math.round(8 + 4 * Math.sin(second / 300)) }, () => order(Date.now() - (3600 - second) * 1000))
  ));
  await cluster.cli('produce', 'orders', '--input', 'json', { input: earlier.flat().join('') });
  await cluster.user('ann', ['describe', '--topic', '*'], ['read', '--topic', 'orders']);
  await cluster.user('billing', ['consume', '--topic', 'orders', '--group', 'billing'], ['produce', '--topic', 'payments']);
  await cluster.cli('role', 'grant', 'viewer', 'ann');

  const writers = ['orders', 'payments', 'clicks'].map((topic) => cluster.piped('produce', topic, '--input', 'json'));
  cluster.piped('produce', 'shipments', '--transactional-id', 'shipping-1', '--transaction-timeout', '15m').stdin.write('parcel\n');
  for (const [group, topic] of [['search-index', 'orders'], ['fraud-check', 'payments'], ['warehouse', 'clicks']]) {
    cluster.begin('consume', topic, '--group', group, '--from', 'end');
  }
  await cluster.cli('group', 'seek', 'mailer', '--topic', 'returns', '--to', 'start');
  await cluster.cli('queue', 'create', 'receipts', '--topic', 'payments', '--dead-letters', 'payments.dead');
  cluster.begin('queue', 'work', 'receipts', '--parallel', '4', '--', 'sh', '-c', 'sleep 0.3; ! grep -q failed');
  // A reader whose output is taken more slowly than orders arrive.
  const { stdout: billed } = cluster.piped('consume', 'orders', '--group', 'billing', '--from', 'end', '--format', '%v%v%v%v%v%v%v%v\\n');
  setInterval(() => {
    const records = Math.round(5 + 2 * Math.sin(Date.now() / 40_000)) + below(2);
    writers.forEach(({ stdin }, index) => stdin.write(Array.from({ length: records * (1 + index) }, () => order(Date.now())).join('')));
    billed.read(3000);
  }, TICK_MS).unref();
}

// An answer of `/autopilot` with more brokers and events than a test's cluster can have.

/** Returns the state of `count` brokers. Broker 3 is dead, and the last one is new. */
export function busyAutopilot(count) {
  const brokers = Array.from({ length: count }, (_, index) => {
    const [id, weight] = [index + 1, index + 1 === count ? 0.2 : 1 + 0.35 * Math.sin(index * 1.7 + 1)];
    const known = (value) => (id === 3 ? null : value);
    return {
      id, rack: `r${index % 3}`, alive: id !== 3, draining: false, degraded: id === 2, maintenance_until_ms: id === 4 ? Date.now() + 7e6 : null,
      replicas: 120, leaders: 40, load: known(0.3 * weight), cores: known(8),
      stored_bytes: known(Math.round(6e11 * weight)), disk_used_bytes: known(Math.round(6.5e11 * weight)), disk_total_bytes: known(1e12), disk_full: false,
    };
  });
  const move = { kind: 'move', rule: 'disks', topic: 'orders', partition: 7, from: [1, 2, 4], to: [count, 2, 4], bytes: 12e9, reason: 'the disk of broker 1 is 84% full' };
  const lead = { ...move, kind: 'lead', rule: 'leaders', partition: 2, to: [2, 1, 4], bytes: 0, reason: 'broker 1 has 129% of the mean load' };
  return {
    mode: 'on', paused: false, controller: 1, planned_at_ms: Date.now(), window_ms: 1_800_000, dead_after_ms: 900_000, disk_max_percent: 80,
    mean_load: 0.3, mean_disk: 0.65, brokers, moves: [move], moves_total: 1, advice: [lead, { ...move, partition: 9, bytes: null }], advice_total: 1500,
    obstacles: [{ rule: 'heal', what: 'broker 3 has been dead for 20m; no other broker can take its replicas', remedy: 'add one', broker: 3 }],
    brakes: ['balancing waits until broker 3 is back or healed'],
    actions: [{ at_ms: Date.now() - 9000, step: move, error: null, outcome: 'under_way' }, { at_ms: Date.now() - 400_000, step: lead, error: 'the plan is outdated', outcome: 'refused' }],
    pinned_partitions: 2, feature_level: 7, allowed: ['alter', 'describe'],
  };
}

// The pages Users, Permissions and Settings.

import assert from 'node:assert/strict';

import { href } from '../../web/console/src/kit/address.js';
import { aclCommands, aclsOf, resourceText, shortPrincipal } from '../../web/console/src/pages/permissions/rules.js';
import { entityOf, quotaChange, quotaCommands } from '../../web/console/src/pages/users/limits.js';
import { WAYS, fill, finish, json, press } from './support/dialogs.js';
import { audit, test, unique, unit, until, visit } from './support/harness.js';
import { USER } from './support/hostile.js';

unit('the form of an ACL gives one ACL for each operation, and one command for each resource', () => {
  const acls = aclsOf({ principal: 'ann', resource: 'topic', name: 'orders-*', 'may-read': 'on', 'may-delete': 'on', group: '*', host: '' });
  assert.deepEqual(acls.map((acl) => `${acl.operation} ${resourceText(acl)}`), [
    'read topics that begin with orders-', 'delete topics that begin with orders-', 'read all groups',
  ]);
  assert.equal(aclCommands('add', acls), "flowstone acl allow ann read delete --topic 'orders-*'\nflowstone acl allow ann read --group '*'");
  const denial = aclsOf({ principal: 'Role:ops', permission: 'deny', resource: 'cluster', 'may-alter': 'on', 'may-read': 'on', host: '10.0.0.7' });
  assert.equal(aclCommands('delete', denial), 'flowstone acl delete Role:ops alter --cluster --host 10.0.0.7 --deny');
  assert.throws(() => aclsOf({ principal: 'ann', name: 'orders' }), /at least one operation/);
  for (const principal of ['User:Role:admin', 'User:*', 'User:-o', 'Role:ops']) assert.equal(shortPrincipal(principal), principal);
});

unit('the form of a quota changes only what differs', () => {
  const before = { bytes_in: 10_000_000, bytes_out: 5, requests: 7, connections: null, connection_rate: null };
  const change = quotaChange({ bytes_in: '10 mb/s', bytes_out: '1.5MiB', requests: '' }, before);
  assert.deepEqual(change, { bytes_out: 1_572_864, requests: null });
  assert.equal(quotaCommands('Ip:*', change), "flowstone quota set 'Ip:*' --out 1536KiB\nflowstone quota unset 'Ip:*' --requests");
  for (const values of [{}, { bytes_in: '0' }, { bytes_in: '10Mbit' }, { requests: '1.5' }, { requests: '5kB' }, { bytes_in: '99999999999GB' }]) {
    assert.throws(() => quotaChange(values), JSON.stringify(values));
  }
  assert.equal(entityOf('ClientId:app@User:ann'), 'ClientId:app@User:ann');
  assert.deepEqual(['ann', '10.0.0.7', '::1', 'User:10.0.0.7'].map(entityOf), ['User:ann', 'Ip:10.0.0.7', 'Ip:::1', 'User:10.0.0.7']);
});

test('a generated password is shown once, also after a late Cancel, and logs in', async ({ cluster, open }) => {
  const name = unique('ann');
  const page = await open('#/users', { lateFrames: true });
  await press(page, 'Create user…');
  await fill(page, { Name: name, Roles: 'veiwer' });
  await press(page, 'Create user');
  await page.getByRole('alert').getByText('There is no role veiwer').waitFor();
  await fill(page, { Roles: 'viewer' });
  await page.route('**/api/v1/users', async (route) => {
    await press(page, 'Cancel');
    await page.getByRole('dialog').waitFor({ state: 'detached' });
    await route.continue();
  }, { times: 1 });
  await press(page, 'Create user');
  const password = await page.locator('.password').textContent();
  await press(page, 'Close');
  await page.getByRole('link', { name, exact: true }).waitFor();
  assert(!(await page.content()).includes(password));
  const answer = await fetch(`${cluster.url()}/api/v1/session`, { headers: { authorization: `Basic ${btoa(`${name}:${password}`)}` } });
  assert.deepEqual((await answer.json()).memberships, ['Role:viewer']);
  await page.close();
});

for (const way of WAYS) {
  test(`a user with a hostile name is created, given a role and a quota, disabled and deleted, by ${way}`, { long: way === 'command' }, async ({ cluster, open }) => {
    const name = `-${way}${USER}`;
    const listed = async () => (await json(cluster, 'user', 'list')).find(({ user }) => user === name);
    const quota = async () => (await json(cluster, 'quota', 'list')).find(({ entity }) => entity === `User:${name}`);
    const page = await open('#/users');
    // A change by command reaches the page with its next poll; loading it again is quicker.
    const step = async (button, values, verb) => {
      if (way === 'command') await page.reload();
      await press(page, button);
      await fill(page, values);
      await finish(page, cluster, verb, way);
    };
    await step('Create user…', { Name: name, Password: 'none' }, 'Create user');
    await visit(page, href(['users', name]));
    await press(page, 'Grant role…');
    await fill(page, { Role: 'on-call' });
    await press(page, 'Grant role');
    await page.getByRole('alert').getByText('There is no role on-call').waitFor();
    await finish(page, cluster, 'Grant role anyway', way);
    await step('Set quota…', { 'Written per second': '1.5MB', Connections: '20' }, 'Set quota');
    await step('Disable…', {}, 'Disable user');
    assert.deepEqual(await listed(), { user: name, principal: `User:${name}`, mechanisms: [], old_password: false, roles: ['on-call'], disabled: true });
    const { bytes_in: bytes, connections } = await quota();
    assert.deepEqual([bytes, connections], [1_500_000, 20]);

    await step('Revoke role…', {}, 'Revoke role');
    assert.deepEqual((await listed()).roles, []);
    await press(page, `Actions for User:${name}`);
    await press(page, 'Remove…');
    await finish(page, cluster, 'Remove quota', way);
    assert.equal(await quota(), undefined);
    await step('Delete…', { [`Type ${name} to confirm`]: name }, 'Delete user');
    assert.equal(await listed(), undefined);
    await page.close();
  });
}

test('ACLs are added and removed, by button and by command', async ({ cluster, open }) => {
  const page = await open('#/permissions');
  for (const way of WAYS) {
    const who = unique('reader');
    const group = `--${USER} x`;
    const acls = async () => (await json(cluster, 'acl', 'list', who)).map(({ operation, name, prefix }) => [operation, name, prefix]);
    await press(page, 'Add permission…');
    await fill(page, { Who: who, Name: 'orders-*', 'Read records': true, 'In the group': group });
    await press(page, 'Add permission');
    await page.getByRole('alert').getByText(`There is no user ${who}`).waitFor();
    assert.deepEqual(await acls(), []);
    if (way === 'button') await audit(page);
    await finish(page, cluster, 'Add permission anyway', way);
    assert.deepEqual((await acls()).sort(), [['read', group, false], ['read', 'orders-', true]]);
    await visit(page, href(['permissions'], { match: who }));
    await press(page, `Remove: User:${who} may read group ${group}`);
    await finish(page, cluster, 'Remove ACL', way);
    assert.deepEqual(await acls(), [['read', 'orders-', true]]);
  }
  await page.close();
});

test('a denial leads to the ACL that allows it, and the check then says yes', async ({ cluster, open }) => {
  const [user, topic] = [await cluster.user(unique('ann')), unique('salaries')];
  await cluster.api('POST', 'topics', { name: topic, partitions: 1 });
  const headers = { authorization: `Basic ${btoa(`${user}:${cluster.password(user)}`)}` };
  const read = async () => (await fetch(`${cluster.url()}/api/v1/topics/${topic}/records`, { headers })).status;
  await until(async () => await read() === 403);

  const page = await open('#/permissions?tab=check');
  await page.getByLabel('May', { exact: true }).fill(user);
  await page.getByLabel('Name', { exact: true }).fill(topic);
  await page.keyboard.press('Enter');
  await page.getByRole('heading', { name: `No. User:${user} may not read topic ${topic}` }).waitFor();
  const [question, command] = [new URL(page.url()).hash, await page.locator('.command pre').textContent()];
  await assert.rejects(cluster.paste(command), { code: 5 });

  await visit(page, href(['permissions'], { tab: 'denials', match: topic }));
  await press(page, `Allow: User:${user} may read topic ${topic}`);
  await finish(page, cluster, 'Allow');
  await until(async () => await read() === 200);
  await visit(page, question);
  await page.getByRole('heading', { name: `Yes. User:${user} may read topic ${topic}` }).waitFor();
  await cluster.paste(command);
});

test('a setting is checked, changed and reset, by button and by command', async ({ cluster, open }) => {
  const key = 'topic.retention.ms';
  const value = async () => (await json(cluster, 'cluster', 'config', 'list')).find((it) => it.key === key).value;
  const page = await open('#/settings');
  await press(page, 'Change default.replication.factor');
  await fill(page, { Value: '9' });
  await press(page, 'Preview');
  await page.getByRole('alert').getByText('the cluster has 3; add brokers first').waitFor();
  for (const way of WAYS) {
    await page.reload();
    await press(page, `Change ${key}`);
    await fill(page, { Value: 'soon' });
    await press(page, 'Preview');
    await page.getByRole('dialog').getByRole('alert').waitFor();
    await fill(page, { Value: '3d' });
    await press(page, 'Preview');
    await page.getByText('From 7 d to 3 d.').waitFor();
    await page.getByText('will be deleted for good').waitFor();
    assert.equal(await value(), '604800000');
    await finish(page, cluster, 'Change setting', way);
    assert.equal(await value(), '259200000');
    await page.reload();
    await press(page, `Reset ${key}`);
    await page.getByText('From 3 d to 7 d.').waitFor();
    await finish(page, cluster, 'Reset setting', way);
    assert.equal(await value(), '604800000');
  }
  await page.close();
});

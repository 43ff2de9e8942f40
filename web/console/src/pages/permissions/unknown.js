// Finds the users and roles that the cluster has never heard of. The API accepts them, since a login by certificate or
// OIDC needs no stored user, and a role begins with its first member or ACL. But most are misspelt.

import { api } from '../../kit/api.js';
import { shown } from '../../kit/text.js';

/** A name is looked up among this many that contain it. */
const LISTED_MAX = 1000;

/** Returns a sentence for each unknown one of these principals. @param {string[]} principals */
export async function unknownPrincipals(principals) {
  return (await Promise.all([...new Set(principals)].map(doubtAbout))).flatMap((doubt) => doubt ?? []);
}

/** @param {string} principal */
async function doubtAbout(principal) {
  const [, kind, name = ''] = /^(User|Role):(.*)$/s.exec(principal) ?? [];
  if (!kind || ['User:*', 'User:ANONYMOUS'].includes(principal)) return undefined;
  const query = { match: name, limit: LISTED_MAX };
  if (kind === 'User') {
    const { items } = await api.get('/users', { query });
    return items.some((user) => user.principal === principal) ? undefined : `There is no user ${shown(name)}. Check the spelling.`;
  }
  const [roles, acls] = await Promise.all([api.get('/roles', { query }), api.get('/acls', { query: { match: principal, limit: LISTED_MAX } })]);
  const isKnown = roles.items.some(({ role }) => role === name) || acls.items.some((acl) => acl.principal === principal);
  return isKnown ? undefined : `There is no role ${shown(name)}: it has neither members nor ACLs. Check the spelling.`;
}

// Answers "may ann read this?". The question is part of the address.

import { api } from '../../kit/api.js';
import { button, command, valueOf } from '../../kit/controls.js';
import { h } from '../../kit/dom.js';
import { choice, field } from '../../kit/fields.js';
import { card } from '../../kit/layout.js';
import { loaded } from '../../kit/states.js';
import { prose } from '../../kit/prose.js';
import { shown } from '../../kit/text.js';
import { allow, mayNotAdminister, remove } from './acls.js';
import { RESOURCES, kindOf, operationsOf, principalOf, resourceText, testCommand } from './rules.js';

/** @import { Schemas } from '../../kit/api.js' */
/** @import { Page } from '../../kit/page.js' */
/** @typedef {ReturnType<typeof questionOf>} Question */

/** @param {Page} page */
export function checkTab(page) {
  const answer = page.poll(async (signal) => {
    const question = questionOf(page);
    const isComplete = page.get('principal') && (question.name || question.resource === 'cluster');
    if (page.get('tab') !== 'check' || !isComplete) return null;
    return { question, decision: await api.get('/acls/test', { query: question, signal }) };
  });
  return () => card(null, form(page), (answer.data || answer.error) && h('div.verdict', { role: 'status' },
    loaded({ ...answer, data: answer.error ? undefined : answer.data }, (data) => data && verdict(data.question, data.decision), { need: { operation: 'describe' } })));
}

/** @param {Page} page */
function questionOf(page) {
  const resource = kindOf(page.get('resource'));
  const operations = operationsOf(resource).map(([operation]) => operation);
  return {
    principal: principalOf(page.get('principal').trim()),
    operation: operations.find((operation) => operation === page.get('operation')) ?? operations[0] ?? 'describe',
    resource,
    name: resource === 'cluster' ? '' : page.get('name'),
    host: page.get('host').trim(),
    member_of: page.get('groups').split(',').map((group) => group.trim()).filter(Boolean),
  };
}

/** @param {Page} page */
function form(page) {
  const { resource, operation } = questionOf(page);
  /** @param {Event} event */
  const ask = (event) => {
    event.preventDefault();
    const data = new FormData(/** @type {HTMLFormElement} */ (event.currentTarget));
    page.set(Object.fromEntries([...data].map(([name, value]) => [name, String(value)])), { push: true });
  };
  return h('form.form.question', { onsubmit: ask },
    h('div.row',
      field('May', 'principal', { value: page.get('principal'), required: true, placeholder: 'ann' }),
      choice('Operation', 'operation', operationsOf(resource).map(([value]) => [value, value]), { value: operation }),
      choice('On', 'resource', Object.entries(RESOURCES).map(([value, { name }]) => [value, name]), {
        value: resource,
        onchange: (event) => page.set({ resource: valueOf(event) }),
      }),
      resource !== 'cluster' && field('Name', 'name', { value: page.get('name'), required: true, placeholder: 'orders' })),
    h('div.row',
      field('From IP address', 'host', { value: page.get('host'), placeholder: 'Any' }),
      field('With OIDC groups', 'groups', { value: page.get('groups'), placeholder: 'None' }),
      h('button.main', { type: 'submit' }, 'Check')));
}

/** @param {Question} question @param {Schemas['Decision']} decision */
function verdict(question, { allowed, reason, acl }) {
  const { principal, operation, resource, name } = question;
  const disabled = mayNotAdminister();
  // An ACL for such a name would be taken for a pattern.
  const isExact = !name.endsWith('*');
  const lacking = /** @type {const} */ ({ principal, permission: 'allow', operation, resource, name, prefix: false, host: '*' });
  return [
    h('h2', `${allowed ? 'Yes' : 'No'}. ${shown(principal)} may ${allowed ? '' : 'not '}${operation} ${resourceText({ resource, name })}`),
    h('p.dim', prose(reason)),
    acl && h('p', button('Remove that ACL…', () => remove(acl), { disabled })),
    !acl && !allowed && isExact && h('p', button('Allow…', () => allow(lacking), { disabled })),
    isExact && command(testCommand(question)),
  ];
}

// The linter's rules for the console and its tests. `tests/console/run --lint` applies them.

import { createRequire } from 'node:module';

const tool = createRequire(new URL('../../target/console/', import.meta.url));
const globals = tool('globals');

const PARSES_HTML = ['innerHTML', 'outerHTML', 'insertAdjacentHTML', 'setHTMLUnsafe', 'createContextualFragment', 'srcdoc'];

export default [
  tool('@eslint/js').configs.recommended,
  {
    linterOptions: { reportUnusedDisableDirectives: 'error' },
    rules: {
      eqeqeq: ['error', 'always', { null: 'ignore' }],
      'no-eval': 'error',
      'no-implied-eval': 'error',
      'no-new-func': 'error',
      'no-throw-literal': 'error',
      'no-var': 'error',
      'object-shorthand': 'error',
      'prefer-const': ['error', { destructuring: 'all' }],
    },
  },
  {
    files: ['web/console/src/**'],
    languageOptions: { globals: globals.browser },
    rules: {
      'no-alert': 'error',
      'no-console': 'error',
      'no-restricted-properties': ['error', ...PARSES_HTML.map((property) => ({ property, message: 'Use h() of kit/dom.js.' }))],
      // A forgotten variable with one of these names is silently a property of `window`.
      'no-restricted-globals': ['error', 'close', 'event', 'length', 'name', 'open', 'parent', 'status', 'stop', 'top'],
    },
  },
  {
    files: ['tests/console/**', 'web/console/*.js'],
    languageOptions: { globals: { ...globals.node, ...globals.browser } },
  },
];

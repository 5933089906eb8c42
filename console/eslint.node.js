// The lints for JavaScript outside the console, which runs in Node.js: see scripts/lint-scripts.sh.
import js from '@eslint/js';
import globals from 'globals';

export default [
  js.configs.recommended,
  { languageOptions: { globals: globals.node }, rules: { eqeqeq: ['error', 'smart'], 'prefer-const': 'error' } },
];

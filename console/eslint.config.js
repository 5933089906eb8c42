import js from '@eslint/js';
import globals from 'globals';

const MARKUP = '/innerHTML|outerHTML|insertAdjacentHTML|dangerouslySetInnerHTML/';

export default [
  { ignores: ['src/vendor'] },
  js.configs.recommended,
  { languageOptions: { globals: globals.browser }, rules: { eqeqeq: ['error', 'smart'], 'prefer-const': 'error' } },
  { files: ['*.js', 'tests/**'], languageOptions: { globals: globals.node } },
  {
    files: ['src/**'],
    ignores: ['src/lib/saved-session.js'],
    rules: {
      'no-restricted-syntax': [
        'error',
        { selector: `Identifier[name=${MARKUP}], TemplateElement[value.raw=${MARKUP}]`, message: 'Text stays text.' },
        {
          selector: 'Identifier[name=/^(localStorage|sessionStorage|indexedDB|cookie)$/]',
          message: 'Only lib/saved-session.js stores the session.',
        },
      ],
    },
  },
  {
    files: ['src/**'],
    ignores: ['src/lib/json.js', 'src/lib/saved-session.js'],
    rules: {
      'no-restricted-properties': [
        'error',
        { object: 'JSON', property: 'parse', message: 'It rounds numbers. Use lib/json.js.' },
        { property: 'json', message: 'It rounds numbers. Use lib/json.js.' },
      ],
    },
  },
];

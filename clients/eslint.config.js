// The recommended rules of ESLint, typescript-eslint and eslint-plugin-svelte. Types are checked by
// `cargo xtask web`. Run it with `cargo xtask verify` or `cargo xtask fix`.

import js from '@eslint/js'
import svelte from 'eslint-plugin-svelte'
import { defineConfig, globalIgnores } from 'eslint/config'
import globals from 'globals'
import ts from 'typescript-eslint'

export default defineConfig(
  globalIgnores(['**/dist', '**/generated', '**/.venv', '**/module/e2ee.js']),
  js.configs.recommended,
  ts.configs.recommended,
  svelte.configs.recommended,
  {
    languageOptions: { globals: { ...globals.browser, ...globals.node } },
    rules: {
      // Follow the TypeScript compiler: a name may be unused if it is marked with an underscore, or
      // if it is destructured next to a rest element (`...rest`).
      '@typescript-eslint/no-unused-vars': [
        'error',
        { ignoreRestSiblings: true, argsIgnorePattern: '^_', varsIgnorePattern: '^_$' },
      ],
      'one-var': ['error', 'never'],
      'no-restricted-syntax': [
        'error',
        {
          selector:
            'VariableDeclarator[id.type="ArrayPattern"] > ArrayExpression.init:not(:has(> SpreadElement))',
          message: 'Declare each variable by itself.',
        },
      ],
    },
  },
  { files: ['**/*.jsx'], languageOptions: { parserOptions: { ecmaFeatures: { jsx: true } } } },
  {
    files: ['**/*.svelte', '**/*.svelte.ts'],
    languageOptions: { parserOptions: { parser: ts.parser } },
    // The TypeScript compiler already reports undefined names. typescript-eslint therefore turns
    // this rule off for `.ts` files, and the same is done here for Svelte files.
    rules: { 'no-undef': 'off' },
  },
)

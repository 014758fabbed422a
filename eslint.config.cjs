// The rules for the project's JavaScript. .ci/lint installs eslint and runs it.
const js = require("@eslint/js");
const globals = require("globals");

module.exports = [
  // These scripts of the live page use each other's names without declaring them.
  { ignores: ["target", "cli/up/src/page/{agents,chat,model,page,panels,rooms,stage}.js"] },
  js.configs.recommended,
  {
    languageOptions: { globals: globals.browser },
    rules: { eqeqeq: "error", "no-shadow": "error", "no-var": "error", "prefer-const": "error" },
  },
  // The live page joins its scripts into one, so `global` and `exported` comments stand for imports and exports.
  { files: ["cli/up/src/page/*.js"], languageOptions: { sourceType: "script" } },
];

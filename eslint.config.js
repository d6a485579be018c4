import js from "@eslint/js";
import { defineConfig, globalIgnores } from "eslint/config";
import globals from "globals";

export default defineConfig([
  globalIgnores(["*/", "!omni/"]), // environments and built sites hold other projects' scripts
  {
    files: ["**/*.js"],
    extends: [js.configs.recommended],
    rules: {
      "array-callback-return": "error",
      "consistent-return": "error",
      eqeqeq: "error",
      "no-duplicate-imports": "error",
      "no-promise-executor-return": "error",
      "no-shadow": "error",
      "no-var": "error",
      "prefer-const": "error",
    },
  },
  { files: ["omni/viewer/static/*.js"], languageOptions: { globals: globals.browser } },
]);

/** Programs that were written for the last release run with this version: every name, and every way to call it, is there. */

import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";

const ENTRY_POINTS = ["index", "node-cron", "rate-limiter-flexible", "testing"];

/** The statements of a declaration file, without comments. tsc indents everything but their first and last lines. */
function statements(file: string): string[] {
  const text = readFileSync(`${file}.d.ts`, "utf8").replace(/^ *\/\*\*[\s\S]*?\*\/\n/gm, "");
  return text.split(/^(?=[a-z])/m);
}

/** The statements that declare `name` in a file, and the file that has them: it follows imports and re-exports. */
function declarations(file: string, name: string): { file: string; found: string[] } {
  if (name.startsWith("pb.")) return declarations(join(__dirname, "dist/generated/messages"), name.slice(3));
  const declares = new RegExp(`^(export )?(declare )?(abstract )?(class|interface|type|const|function) ${name}\\b`);
  const takes = new RegExp(`^(?:import|export) (?:type )?{[^}]*\\b${name}\\b[^}]*} from "(\\..*)\\.js"`);
  const source = statements(file).find((statement) => takes.test(statement));
  if (source) return declarations(join(dirname(file), takes.exec(source)?.[1] ?? ""), name);
  return { file, found: statements(file).filter((statement) => declares.test(statement)) };
}

/** How many arguments a function takes: one line for each count. `signature` begins after its name. */
function calls(signature: string): string[] {
  // The commas inside a parameter's type must not count, so nested brackets are removed first.
  const [innermost, flat] = [/<[^<>]*>|{[^{}]*}|\[[^[\]]*\]|(?<=\(.*)\([^()]*\)/gs, signature.replaceAll("=>", "")];
  if (flat.search(innermost) >= 0) return calls(flat.replace(innermost, ""));
  const parameters = /^\??(?:: )?\(([^)]*)\)/.exec(flat)?.[1]?.split(",").filter(Boolean);
  if (!parameters) return [""];
  const required = parameters.filter((parameter) => !/^ ?(\w*\?|\.\.\.)/.test(parameter)).length;
  return Array.from({ length: parameters.length - required + 1 }, (_, more) => `(${required + more} arguments)`);
}

/** What a program can use of a declaration, with what it inherits: members, calls and the strings of a union. */
function uses(from: string, name: string): string[] {
  const { file, found } = declarations(from, name);
  return found.flatMap((statement) => {
    const [head = "", ...members] = statement.split(/\n {4}(?=[^ }])/);
    if (/^[\w ]*function /.test(head)) return calls(statement.slice(statement.indexOf(name) + name.length));
    const strings = /^[\w ]*type /.test(head) ? (head.match(/"[^"]*"/g) ?? []) : [];
    const bases = / extends ([\w., ]+?)(<\w+>)?( implements .*)? {$/.exec(head)?.[1]?.split(", ") ?? [];
    const own = members.flatMap((member) => {
      const [, place = "", key, rest = ""] =
        /^(static )?(?:readonly |get )?(?!private |protected )(\w+|\[[\w.]+\])([^ ].*)/s.exec(member) ?? [];
      return key ? calls(rest).map((call) => `.${place}${key}${call}`) : [];
    });
    return [...strings.map((text) => ` may be ${text}`), ...own, ...bases.flatMap((base) => uses(file, base))];
  });
}

function exported(file: string): string[] {
  return statements(file).flatMap((statement) => {
    const names =
      /^export (?:type )?{([^}]*)}/.exec(statement)?.[1] ?? /^export (?:declare )?\w+ (\w+)/.exec(statement)?.[1];
    return names?.replaceAll("type ", "").match(/\w+/g) ?? [];
  });
}

test("everything released is there", () => {
  const today = ENTRY_POINTS.flatMap((entry) => {
    const file = join(__dirname, "dist", entry);
    return exported(file).flatMap((name) => ["", ...uses(file, name)].map((use) => `${entry}: ${name}${use}`));
  });
  execFileSync(join(__dirname, "../../tests/released/check"), ["node.txt"], { input: today.join("\n") });
});

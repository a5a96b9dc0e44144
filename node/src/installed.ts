/**
 * Names the addon's files. `#installed` in package.json selects this module for runtimes, and for tools that can deploy an
 * addon. esbuild and webpack fail on a `.node` file by default, so they get `bundled.ts` instead.
 */

/**
 * Loads the addon from beside `dist`, where a build from source puts it, or from the package for the platform.
 *
 * Bundlers and file tracers deploy only what they find without running the code, so each name is spelled out. They
 * accept that the other platforms are missing only if the `try` is in the same function as the `require`.
 */
export function loadInstalled(platform: string, origin: "source" | "package", errors: unknown[]): unknown {
  const isBuilt = origin === "source";
  try {
    switch (platform) {
      case "darwin-arm64":
        return isBuilt ? require("../d-engine.darwin-arm64.node") : require("d-engine-darwin-arm64");
      case "darwin-x64":
        return isBuilt ? require("../d-engine.darwin-x64.node") : require("d-engine-darwin-x64");
      case "linux-arm64-gnu":
        return isBuilt ? require("../d-engine.linux-arm64-gnu.node") : require("d-engine-linux-arm64-gnu");
      case "linux-arm64-musl":
        return isBuilt ? require("../d-engine.linux-arm64-musl.node") : require("d-engine-linux-arm64-musl");
      case "linux-x64-gnu":
        return isBuilt ? require("../d-engine.linux-x64-gnu.node") : require("d-engine-linux-x64-gnu");
      case "linux-x64-musl":
        return isBuilt ? require("../d-engine.linux-x64-musl.node") : require("d-engine-linux-x64-musl");
    }
  } catch (error) {
    errors.push(error);
  }
  return undefined;
}

/** Replaces `installed.ts` in a bundle that cannot contain the addon. */

/** Finds nothing, so that the client looks for a copy beside the bundle. */
export function loadInstalled(): undefined {
  return undefined;
}

// How a slow, skewed, stalled or full broker is marked.

import { sentence } from "../core/format.js";
import { badge } from "./text.js";

/** @import { Degradation } from "../types.js" */

/** @param {Degradation} degradation */
export function degradedTone({ kind }) {
  return kind.startsWith("disk") ? "critical" : "warning";
}

/** @param {Degradation} degradation */
export function degradedBadge(degradation) {
  return badge(sentence(degradation.kind), degradedTone(degradation));
}

// Line icons on a 20 by 20 grid.

import { h } from "../core/dom.js";

const CIRCLE = "M10 2.5a7.5 7.5 0 1 0 0 15a7.5 7.5 0 0 0 0-15z";

const PATHS = {
  overview: "M2 11h3.5l2.5-7l4 12l2.5-5H18",
  queue: "M3 6h14v8H3zM7.7 6v8M12.3 6v8",
  exchange: "M2 10h6M8 10l5-5.5h5M8 10h10M8 10l5 5.5h5",
  connection: "M7 2.5v4M13 2.5v4M5 6.5h10v3a5 5 0 0 1-10 0zM10 14.5v3",
  session: "M4 4a12 12 0 0 1 12 12M4 9.5a6.5 6.5 0 0 1 6.5 6.5M4.5 15.5h.1",
  cluster: "M3 3.5h14v5H3zM3 11.5h14v5H3zM6 6h.1M6 14h.1",
  link: "M3 6.5h14M14 3.5l3 3l-3 3M17 13.5H3M6 10.5l-3 3l3 3",
  policy: "M3 6h8M15 6h2M3 14h2M9 14h8M11 4h4v4h-4zM5 12h4v4H5z",
  limit: "M4 16a7.5 7.5 0 1 1 12 0M10 12l3-4.5",
  user: "M10 3a3.2 3.2 0 1 0 0 6.4a3.2 3.2 0 0 0 0-6.4zM4 17c0-6 12-6 12 0",
  vhost: "M10 3l7.5 4L10 11L2.5 7zM2.5 12.5l7.5 4l7.5-4",
  file: "M5 2.5h6.5l3.5 3.5v11.5H5zM8 10h4M8 13.5h4",
  search: "M9 3.5a5.5 5.5 0 1 0 0 11a5.5 5.5 0 0 0 0-11zM13 13l4 4",
  plus: "M10 4.5v11M4.5 10h11",
  chevron: "M8 5.5l4.5 4.5L8 14.5",
  sun: "M10 7a3 3 0 1 0 0 6a3 3 0 0 0 0-6zM10 2v2M10 16v2M2 10h2M16 10h2M4.4 4.4l1.4 1.4M14.2 14.2l1.4 1.4M4.4 15.6l1.4-1.4M14.2 5.8l1.4-1.4",
  moon: "M16.5 12A7 7 0 0 1 8 3.5a7 7 0 1 0 8.5 8.5z",
  logout: "M8 3.5H4v13h4M8.5 10H17M14 7l3 3l-3 3",
  good: `${CIRCLE}M7 10.2l2.2 2.2l4-4.5`,
  accent: `${CIRCLE}M10 9.5v4M10 6.5v.1`,
  warning: "M10 3l8 13.5H2zM10 8.5v3M10 14v.1",
  critical: `${CIRCLE}M10 6v4.5M10 13.5v.1`,
};

/** @typedef {keyof typeof PATHS} IconName */

/** @param {IconName} name */
export function icon(name) {
  return h(
    "svg.icon",
    { viewBox: "0 0 20 20", "aria-hidden": "true" },
    h("path", { d: PATHS[name] }),
  );
}

export function logo() {
  return h("img", { src: "icon.svg", alt: "", width: 28, height: 28 });
}

// Hash routing. Everything that selects what a page shows is in the URL, so any view can be
// linked to: `#/queues/%2F/orders?tab=messages`.

/**
 * @typedef {{ path: string[], query: URLSearchParams }} Route
 * @typedef {Record<string, string | number | null | undefined>} Query
 */

/** @returns {Route} */
export function route() {
  const [path = "", ...query] = location.hash.replace(/^#\/?/, "").split("?");
  return { path: path.split("/").map(decode), query: new URLSearchParams(query.join("?")) };
}

/** @param {string} segment */
function decode(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    // A URL that was typed by hand may have a bare `%`.
    return segment;
  }
}

/** @param {string} name */
export function parameter(name) {
  return route().query.get(name);
}

/** The virtual host that the switcher selects, or `null` for all. */
export function scope() {
  return parameter("vhost");
}

/**
 * Formats a query string, with its `?`. Omits empty values.
 * @param {Query} query
 */
export function queryString(query) {
  const text = new URLSearchParams();
  for (const [name, value] of Object.entries(query)) {
    if (value !== null && value !== undefined && value !== "") text.set(name, String(value));
  }
  return text.size > 0 ? `?${text}` : "";
}

/**
 * The URL of a page. It keeps the selected virtual host.
 * @param {string[]} path
 * @param {Query} [query]
 */
export function href(path, query) {
  return `#/${path.map(encodeURIComponent).join("/")}${queryString({ vhost: scope(), ...query })}`;
}

/**
 * The URL of the current page with some parameters changed.
 * @param {Query} changes
 */
export function hrefWith(changes) {
  const { path, query } = route();
  return href(path, { ...Object.fromEntries(query), ...changes });
}

/**
 * Changes parameters of the current page without adding to the browser's history.
 * @param {Query} changes
 */
export function setQuery(changes) {
  location.replace(hrefWith(changes));
}

/**
 * @param {string[]} path
 * @param {Query} [query]
 */
export function navigate(path, query) {
  location.hash = href(path, query);
}

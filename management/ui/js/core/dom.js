// Rendering. Views describe elements with `h`, and `render` changes only what differs from the
// last description, so a refresh keeps focus, selection, scroll position and form input. Strings
// always become text nodes; nothing here parses markup.

/**
 * @typedef {string | number | boolean | null | undefined | ((event: never) => unknown)} Attribute
 * @typedef {Record<string, Attribute>} Attributes
 * @typedef {{ tag: string, attributes: Attributes, children: (View | string)[] }} View
 * @typedef {View | string | number | boolean | null | undefined} Leaf
 * @typedef {Leaf | Children} Child
 * @typedef {{ length: number, [index: number]: Child }} Children
 */

const SVG = "http://www.w3.org/2000/svg";
/** Characters that are invisible, or that reorder the text around them. */
const INVISIBLE = /[\u061c\u200b\u200e\u200f\u202a-\u202e\u2060-\u2069\ufeff]|[^\P{Cc}\t\n\r]/gu;

/** @type {WeakMap<Node, View>} */
const rendered = new WeakMap();

/**
 * Describes an element. `key` identifies it among its siblings, `on…` attributes are event
 * handlers, and `current` sets the value of a control that is not being edited, or ticks a checkbox.
 * @param {string} selector A tag name and classes, such as `td.number`.
 * @param {Attributes | null} [attributes]
 * @param {Child[]} children
 * @returns {View}
 */
export function h(selector, attributes, ...children) {
  const [tag = "div", ...classes] = selector.split(".");
  const all = [...classes, attributes?.class].filter(Boolean).join(" ");
  const own = { key: selector, ...attributes, class: all || null };
  return { tag, attributes: own, children: flatten(children) };
}

/**
 * Makes the children of `parent` match `content`.
 * @param {Element} parent
 * @param {Child} content
 */
export function render(parent, content) {
  updateChildren(parent, flatten([content]));
}

/**
 * Spells out the characters with which one name could pass for another.
 * @param {string} text
 */
export function visible(text) {
  const hex = (/** @type {string} */ letter) => letter.charCodeAt(0).toString(16).toUpperCase();
  return text.replace(INVISIBLE, (letter) => `\\u${hex(letter).padStart(4, "0")}`);
}

/**
 * @param {Children} children
 * @returns {(View | string)[]}
 */
function flatten(children) {
  return Array.from(children).flatMap((child) => {
    if (typeof child === "string" || typeof child === "number") return visible(String(child));
    // An absent child keeps its position, so that its siblings keep their elements.
    if (!child || child === true) return "";
    return "tag" in child ? child : flatten(child);
  });
}

/**
 * Names each child by its key, which defaults to its selector, and its rank among the like.
 * @param {(View | string)[]} views
 */
function identities(views) {
  /** @type {Map<string, number>} */
  const seen = new Map();
  return views.map((view) => {
    const kind = typeof view === "string" ? "" : `${view.tag} ${view.attributes.key}`;
    const rank = seen.get(kind) ?? 0;
    seen.set(kind, rank + 1);
    return `${rank} ${kind}`;
  });
}

/**
 * @param {Element} parent
 * @param {(View | string)[]} views
 */
function updateChildren(parent, views) {
  const nodes = [...parent.childNodes];
  const before = identities(nodes.map((node) => rendered.get(node) ?? ""));
  const after = identities(views);
  const wanted = new Set(after);
  const old = new Map(nodes.map((node, index) => [before[index] ?? "", node]));
  for (const [identity, node] of old) if (!wanted.has(identity)) node.remove();
  let next = parent.firstChild;
  views.forEach((view, index) => {
    const node = old.get(after[index] ?? "") ?? create(parent, view);
    // Moving a node would drop its focus or selection, so its siblings move around it.
    if (node === next || isInUse(node)) next = node.nextSibling;
    else parent.insertBefore(node, next);
    update(node, view);
  });
}

/** @param {Node} node */
function isInUse(node) {
  if (!node.isConnected) return false;
  const selection = getSelection();
  const holder = selection?.type === "Range" ? selection.anchorNode : document.activeElement;
  return node.contains(holder);
}

/**
 * @param {Element} parent
 * @param {View | string} view
 */
function create(parent, view) {
  if (typeof view === "string") return document.createTextNode("");
  const isSvg = view.tag === "svg" || parent.namespaceURI === SVG;
  return isSvg ? document.createElementNS(SVG, view.tag) : document.createElement(view.tag);
}

/**
 * @param {ChildNode} node
 * @param {View | string} view
 */
function update(node, view) {
  if (typeof view === "string") {
    if (node.nodeValue !== view) node.nodeValue = view;
    return;
  }
  const element = /** @type {Element} */ (node);
  const old = rendered.get(element)?.attributes ?? {};
  rendered.set(element, view);
  for (const name of Object.keys({ ...old, ...view.attributes })) {
    if (old[name] !== view.attributes[name]) setAttribute(element, name, view.attributes[name]);
  }
  updateChildren(element, view.children);
  const { current } = view.attributes;
  if (typeof current === "boolean" && element instanceof HTMLInputElement) {
    element.checked = current;
  } else if (current !== old.current && "value" in element && element !== document.activeElement) {
    element.value = current;
  }
}

/**
 * @param {Element} element
 * @param {string} name
 * @param {Attribute} value
 */
function setAttribute(element, name, value) {
  if (name === "key" || name === "current") return;
  if (name.startsWith("on")) element.addEventListener(name.slice(2), dispatch);
  else if (value === null || value === undefined || value === false) element.removeAttribute(name);
  else element.setAttribute(name, value === true ? "" : String(value));
}

/** @param {Event} event */
function dispatch(event) {
  const view = rendered.get(/** @type {Node} */ (event.currentTarget));
  const handler = view?.attributes[`on${event.type}`];
  if (typeof handler === "function") handler(/** @type {never} */ (event));
}

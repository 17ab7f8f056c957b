// Builds and updates elements. Strings always become text nodes, so names and tracebacks are never parsed as markup.

const SVG_TAGS = new Set(["svg", "path", "circle", "line", "rect", "text", "title"]);
const INVISIBLE = /[[\p{Cc}\p{Cf}\p{Cs}\p{Zl}\p{Zp}]--[\n\t]]/v;
// Joiners are part of the spelling of emoji, and of words in scripts such as Arabic and Devanagari. Anywhere else, they
// could make two different names look the same.
const JOINING_LETTER = /[[\p{L}\p{M}]--[\p{scx=Latin}\p{scx=Greek}\p{scx=Cyrillic}\p{scx=Han}\p{scx=Common}\p{scx=Inherited}]]/v;
const SPELLING = `(?=\\p{Extended_Pictographic})\\p{RGI_Emoji}|(?<=${JOINING_LETTER.source})[\\u200c\\u200d]`;
const SPELLING_OR_INVISIBLE = new RegExp(`(${SPELLING})|${INVISIBLE.source}`, "gv");

/** Replace control characters and invisible characters with their escape sequences. */
export function visible(text) {
  return String(text).replace(SPELLING_OR_INVISIBLE, (found, spelling) => {
    if (spelling) return found;
    const code = found.codePointAt(0);
    return code < 256 ? `\\x${code.toString(16).padStart(2, "0")}` : `\\u${code.toString(16).padStart(4, "0")}`;
  });
}

/** Create an element from "tag.class.class", optional attributes, and children. Empty children are skipped. */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const element = SVG_TAGS.has(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  if (classes.length) element.setAttribute("class", classes.join(" "));
  if (children[0]?.constructor === Object) {
    for (const [name, value] of Object.entries(children.shift())) {
      if (value !== false && value != null) element.setAttribute(name, value === true ? "" : value);
    }
  }
  for (const child of children.flat(Infinity)) {
    if (child instanceof Node) element.append(child);
    else if (child || child === 0) element.append(visible(child));
  }
  return element;
}

/** Give `parent` these children with few changes, so that focus, selections and open details survive an update. */
export function update(parent, ...children) {
  patchChildren(parent, h("div", children));
}

const keyOf = (node) => node.dataset?.key;

function patchChildren(parent, wanted) {
  const wantedKeys = new Set([...wanted.childNodes].map(keyOf));
  const keyed = new Map();
  const others = [];
  for (const node of [...parent.childNodes]) {
    if (keyOf(node) === undefined) others.push(node);
    else if (wantedKeys.has(keyOf(node)) && !keyed.has(keyOf(node))) keyed.set(keyOf(node), node);
    else node.remove();
  }
  const nodes = [...wanted.childNodes].map((node) => {
    const old = keyOf(node) === undefined ? others.shift() : keyed.get(keyOf(node));
    keyed.delete(keyOf(node));
    if (old?.nodeName === node.nodeName) return patch(old, node);
    old?.remove();
    return node;
  });
  others.forEach((node) => node.remove());
  nodes.forEach((node, index) => {
    if (parent.childNodes[index] !== node) parent.insertBefore(node, parent.childNodes[index] ?? null);
  });
}

function patch(old, wanted) {
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== wanted.data) old.data = wanted.data;
    return old;
  }
  for (const { name } of [...old.attributes]) {
    if (name !== "open" && !wanted.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  patchChildren(old, wanted);
  return old;
}

// DOM construction. Strings only ever become text nodes or attribute values.

const SVG_TAGS = new Set(["svg", "polygon", "polyline"]);

/** @type {(tag: string, attributes: Record<string, string | number>, ...children: Content[]) => Element} */
export function element(tag, attributes, ...children) {
  const node = SVG_TAGS.has(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, String(value));
  node.append(...children);
  return node;
}

/**
 * Updates the children in place, so that focus, selection and scroll positions survive.
 * @type {(parent: Element, children: Node[]) => void}
 */
export function patch(parent, children) {
  const previous = [...parent.childNodes];
  for (const surplus of previous.slice(children.length)) surplus.remove();
  for (const [index, next] of children.entries()) {
    const old = previous[index];
    if (old === undefined) {
      parent.append(next);
    } else if (old instanceof Element && next instanceof Element && old.tagName === next.tagName) {
      for (const name of old.getAttributeNames()) if (!next.hasAttribute(name)) old.removeAttribute(name);
      for (const { name, value } of next.attributes)
        if (old.getAttribute(name) !== value) old.setAttribute(name, value);
      patch(old, [...next.childNodes]);
    } else if (!old.isEqualNode(next)) {
      old.replaceWith(next);
    }
  }
}

// Makes the page equal to a new rendering of it, and keeps the focus, the selection and the scroll positions.

/**
 * Makes a node equal to a new one. An update never touches controls: they hold the user's input, and the facts that the
 * page first showed, which an approval is checked against.
 * @param {Node} old
 * @param {Node} next
 * @param {boolean} isNewAddress Whether the controls must follow too.
 */
export function patch(old, next, isNewAddress) {
  if (!(old instanceof Element && next instanceof Element)) {
    if (old.nodeValue !== next.nodeValue) old.nodeValue = next.nodeValue;
    return;
  }
  if (old.matches(isNewAddress ? "[data-keep]" : "input, select, [data-keep]") || old.isEqualNode(next)) return;
  for (const { name } of [...old.attributes]) {
    if (name !== "open" && !next.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  arrange(old, patchChildren(old, next, isNewAddress));
}

/**
 * Returns the children that an element should have. They are matched by id, or else in their order.
 * @param {Element} old
 * @param {Element} next
 * @param {boolean} isNewAddress
 */
function patchChildren(old, next, isNewAddress) {
  const idOf = (/** @type {Node} */ node) => (node instanceof Element && node.getAttribute("id")) || "";
  const byId = new Map([...old.childNodes].map((node) => [idOf(node), node]));
  const anonymous = [...old.childNodes].filter((node) => !idOf(node));
  return [...next.childNodes].map((child) => {
    const place = () => anonymous.findIndex((node) => node.nodeName === child.nodeName);
    const match = idOf(child) ? byId.get(idOf(child)) : anonymous.splice(0, place() + 1).pop();
    if (match?.nodeName !== child.nodeName) return child;
    patch(match, child, isNewAddress);
    return match;
  });
}

/**
 * Gives an element these children. Moving a child would drop its focus and selection, so the others move around it.
 * @param {Element} parent
 * @param {ChildNode[]} children
 */
function arrange(parent, children) {
  const wanted = new Set(children);
  for (const node of [...parent.childNodes]) if (!wanted.has(node)) node.remove();
  let cursor = parent.firstChild;
  for (const node of children) {
    const isHeld = () => [document.activeElement, getSelection()?.anchorNode ?? null].some((it) => node.contains(it));
    const isAhead = () => cursor && cursor.compareDocumentPosition(node) & Node.DOCUMENT_POSITION_FOLLOWING;
    if (node === cursor || (isHeld() && isAhead())) cursor = node.nextSibling;
    else parent.insertBefore(node, cursor);
  }
}

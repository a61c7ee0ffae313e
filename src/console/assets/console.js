// Applies the server's updates to the page, and marks the page as old when they stop.

const SILENCE_MAX_MS = 4000;
const address = document.body.dataset.address ?? "";

/** @type {EventSource | undefined} */
let updates;
let updatedAt = Date.now();
let connectedAt = 0;

/**
 * Makes an element equal to a new one. Controls are never touched: they hold the user's input, and the facts that the
 * page first showed, which an approval is checked against.
 * @param {Node} old
 * @param {Node} next
 */
function patch(old, next) {
  if (!(old instanceof Element && next instanceof Element)) {
    if (old.nodeValue !== next.nodeValue) old.nodeValue = next.nodeValue;
    return;
  }
  if (old.matches("input, select, [data-keep]") || old.isEqualNode(next)) return;
  for (const { name } of [...old.attributes]) {
    if (name !== "open" && !next.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  patchChildren(old, next);
}

/**
 * Matches children by id, or else by position. A matched child is never moved, because that would drop its focus.
 * @param {Element} old
 * @param {Element} next
 */
function patchChildren(old, next) {
  const idOf = (/** @type {Node} */ node) => (node instanceof Element && node.getAttribute("id")) || "";
  const wanted = new Set([...next.childNodes].map(idOf));
  let rest = [...old.childNodes].filter((node) => !idOf(node) || wanted.has(idOf(node)) || node.remove());
  for (const child of [...next.childNodes]) {
    const candidates = idOf(child) ? rest : rest.slice(0, 1);
    const place = candidates.findIndex((node) => node.nodeName === child.nodeName && idOf(node) === idOf(child));
    if (place < 0) {
      old.insertBefore(child, rest[0] ?? null);
      continue;
    }
    rest.slice(0, place).forEach((node) => node.remove());
    patch(rest[place], child);
    rest = rest.slice(place + 1);
  }
  rest.forEach((node) => node.remove());
}

function showStaleness() {
  const isOld = Date.now() - updatedAt > SILENCE_MAX_MS;
  const banner = document.getElementById("offline");
  if (!banner || isOld === document.documentElement.classList.contains("offline")) return;
  document.documentElement.classList.toggle("offline", isOld);
  const since = new Date(updatedAt).toISOString().slice(11, 19);
  banner.textContent = isOld
    ? `Old data: no update since ${since} UTC. If the console has stopped, start it again and open its new address.`
    : "";
}

function received() {
  updatedAt = Date.now();
  showStaleness();
}

// A browser allows six connections to one server, so hidden tabs give theirs up.
function connect() {
  updates?.close();
  if (document.hidden) return;
  connectedAt = Date.now();
  updates = new EventSource(address);
  updates.addEventListener("unchanged", received);
  updates.addEventListener("message", (event) => {
    const next = new DOMParser().parseFromString(event.data, "text/html");
    document.title = next.title;
    patch(document.body, next.body);
    received();
  });
}

// A second click would be refused, and would hide the result of the first.
document.addEventListener("submit", (event) => {
  if (!(event.target instanceof HTMLFormElement) || event.target.method !== "post") return;
  if (document.documentElement.classList.contains("sending")) event.preventDefault();
  document.documentElement.classList.add("sending");
});
window.addEventListener("pageshow", () => document.documentElement.classList.remove("sending"));
document.addEventListener("visibilitychange", connect);

// Reloading the response to a rejected form must not send the form again.
history.replaceState(null, "", address + location.hash);
connect();
setInterval(() => {
  showStaleness();
  if (Date.now() - Math.max(updatedAt, connectedAt) > SILENCE_MAX_MS) connect();
}, 500);

// Applies the server's updates to the page, marks the page as old when they stop, and follows links without a reload.

import { patch } from "./patch.js";

const SILENCE_MAX_MS = 4000;
const root = document.documentElement;

/** @type {EventSource | undefined} */
let updates;
/** The address whose updates are shown. */
let address = "";
let updatedAt = Date.now();
let connectedAt = 0;
/**
 * Until a new address has been shown, the control in which the user typed last, or `null` if there is none.
 * @type {Element | null | undefined}
 */
let lastEdited;

function showStaleness() {
  const isOld = Date.now() - updatedAt > SILENCE_MAX_MS;
  const banner = document.getElementById("offline");
  if (!banner || isOld === root.classList.contains("offline")) return;
  root.classList.toggle("offline", isOld);
  const since = new Date(updatedAt).toISOString().slice(11, 19);
  banner.textContent = isOld
    ? `Old data: no update since ${since} UTC. If the console has stopped, start it again and open its new address.`
    : "";
}

function received() {
  updatedAt = Date.now();
  showStaleness();
}

/**
 * Makes the controls that select what is shown agree with the page's address.
 * @param {Element | null} except A control in which the user is typing.
 */
function resetControls(except) {
  for (const control of document.querySelectorAll("form:not([method]) :is(input, option)")) {
    if (control instanceof HTMLOptionElement) control.selected = control.defaultSelected;
    else if (control instanceof HTMLInputElement && control !== except) control.value = control.defaultValue;
  }
  root.classList.remove("edited");
}

/** Takes the address that the server has rendered, which may name a default that must not change by itself. */
function adoptAddress() {
  const rendered = document.body.dataset.address ?? "";
  if (rendered === address) return;
  address = rendered;
  // This also keeps a reload from sending a rejected form again.
  history.replaceState(null, "", address + location.hash);
  connect();
}

/** @param {MessageEvent<string>} event */
function show(event) {
  const next = new DOMParser().parseFromString(event.data, "text/html");
  const isNewAddress = lastEdited !== undefined;
  document.title = next.title;
  patch(document.body, next.body, isNewAddress);
  if (isNewAddress) resetControls(lastEdited ?? null);
  lastEdited = undefined;
  adoptAddress();
  received();
  document.dispatchEvent(new Event("patched"));
}

// A browser allows six connections to one server, so hidden tabs give theirs up.
function connect() {
  updates?.close();
  if (document.hidden) return;
  connectedAt = Date.now();
  updates = new EventSource(address);
  updates.addEventListener("unchanged", received);
  updates.addEventListener("message", show);
}

/**
 * Shows the browser's present address.
 * @param {Element | null} edited
 */
function followLocation(edited) {
  [address, lastEdited] = [`./${location.pathname.split("/").pop()}${location.search}`, edited];
  connect();
}

/**
 * Applies a form by changing only the parameters that the user has edited.
 * @param {HTMLFormElement} form
 * @param {boolean} replaces Whether the step is too small for the browser's history.
 */
function apply(form, replaces) {
  const url = new URL(location.pathname + location.search, location.href);
  const before = url.search;
  for (const control of form.querySelectorAll("input:not([type=hidden]), select")) {
    const { name, value } = /** @type {HTMLInputElement | HTMLSelectElement} */ (control);
    const shown = url.searchParams.get(name) ?? control.querySelector("[selected]")?.getAttribute("value") ?? "";
    if (value.trim() === shown) continue;
    if (value.trim()) url.searchParams.set(name, value.trim());
    else url.searchParams.delete(name);
    if (form.id === "scan-form") url.searchParams.delete("page");
  }
  if (url.search === before) return;
  history[replaces ? "replaceState" : "pushState"](null, "", url);
  followLocation(document.activeElement);
}

/** @param {EventTarget | null} target */
function formInPlace(target) {
  const form = target instanceof Element && target.closest("[data-in-place] form:not([method])");
  return form instanceof HTMLFormElement ? form : null;
}

document.addEventListener("click", (event) => {
  const link = event.target instanceof Element && event.target.closest("[data-in-place] a");
  const isPlain = !(event.ctrlKey || event.metaKey || event.shiftKey || event.altKey);
  if (!(link instanceof HTMLAnchorElement && isPlain) || link.pathname !== location.pathname) return;
  event.preventDefault();
  history.pushState(null, "", link.pathname + link.search);
  followLocation(null);
  const target = document.getElementById(link.hash.slice(1));
  if (target?.id === "scan-rows") target.scrollTop = 0;
  target?.scrollIntoView({ block: "nearest" });
});

document.addEventListener("input", ({ target }) => {
  if (lastEdited !== undefined && target instanceof Element) lastEdited = target;
  const form = formInPlace(target);
  if (form && target instanceof HTMLInputElement && target.type === "search") {
    apply(form, new URLSearchParams(location.search).has(target.name));
  }
  // A dry run describes only the move that it was made for.
  const isEdited = (/** @type {HTMLOptionElement} */ it) => it.defaultSelected && !it.selected;
  root.classList.toggle(
    "edited",
    [...(document.getElementById("plan-form")?.querySelectorAll("option") ?? [])].some(isEdited),
  );
});

document.addEventListener("change", ({ target }) => {
  const form = formInPlace(target);
  if (form) apply(form, false);
});

document.addEventListener("submit", (event) => {
  const form = formInPlace(event.target);
  if (form) {
    event.preventDefault();
    return apply(form, false);
  }
  if (!(event.target instanceof HTMLFormElement) || event.target.method !== "post") return;
  if (event.target.closest(".edited #move")) return event.preventDefault();
  // A second click would be refused, and would hide the result of the first.
  if (root.classList.contains("sending")) event.preventDefault();
  root.classList.add("sending");
});

window.addEventListener("popstate", () => document.querySelector("[data-in-place]") && followLocation(null));
window.addEventListener("pageshow", ({ persisted }) => {
  root.classList.remove("sending");
  if (persisted) resetControls(null);
});
document.addEventListener("visibilitychange", connect);

adoptAddress();
setInterval(() => {
  showStaleness();
  if (Date.now() - Math.max(updatedAt, connectedAt) > SILENCE_MAX_MS) connect();
}, 500);

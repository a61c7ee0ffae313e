// Signs the statements on the approval page with a passkey, and creates passkeys.

const NAMESPACE = "cryptorun-approval";
const KEY_TYPE = "sk-ecdsa-sha2-nistp256@openssh.com";
const ES256 = -7;
// An uncompressed P-256 point, with which the browser's encoding of a public key ends.
const POINT_BYTES = 65;
const RELOAD_MS = 2000;

const element = (/** @type {string} */ id) => /** @type {HTMLElement} */ (document.getElementById(id));
const typed = (/** @type {string} */ id) => /** @type {HTMLInputElement} */ (element(id)).value.trim();
const utf8 = (/** @type {string} */ text) => new TextEncoder().encode(text);
const bytes = (/** @type {ArrayBuffer} */ buffer) => [...new Uint8Array(buffer)];
const base64 = (/** @type {number[]} */ data) => btoa(String.fromCharCode(...data));
const random = (/** @type {number} */ length) => crypto.getRandomValues(new Uint8Array(length));

/**
 * Encodes fields as SSH does, each after its length in four bytes.
 * @param {(string | number[])[]} fields
 */
function sshStrings(...fields) {
  return fields.flatMap((field) => {
    const data = typeof field === "string" ? [...utf8(field)] : field;
    return [...[24, 16, 8, 0].map((shift) => (data.length >>> shift) & 0xff), ...data];
  });
}

/**
 * Returns the bytes that `ssh-keygen -Y sign` signs for a text.
 * @param {string} statement
 */
async function challenge(statement) {
  const hash = bytes(await crypto.subtle.digest("SHA-512", utf8(statement)));
  return new Uint8Array([...utf8("SSHSIG"), ...sshStrings(NAMESPACE, "", "sha512", hash)]);
}

/**
 * @param {"good" | "bad" | "warn"} tone
 * @param {string} text
 */
function say(tone, text) {
  element("message").className = `alert ${tone}`;
  element("message").textContent = text;
}

/**
 * Signs the statement that a request's panel displays, and sends the signature.
 * @param {HTMLElement} panel
 * @returns {Promise<{signed: boolean, message: string, isNew: boolean}>}
 */
async function sign(panel) {
  const statement = panel.querySelector(".statement")?.textContent ?? "";
  const publicKey = { challenge: await challenge(statement), userVerification: /** @type {const} */ ("required") };
  const credential = /** @type {PublicKeyCredential} */ (await navigator.credentials.get({ publicKey }));
  const assertion = /** @type {AuthenticatorAssertionResponse} */ (credential.response);
  const body = JSON.stringify({
    authenticator_data: bytes(assertion.authenticatorData),
    client_data_json: bytes(assertion.clientDataJSON),
    signature: bytes(assertion.signature),
    reason: typed("reason"),
    facts: JSON.parse(panel.dataset.facts ?? "null"),
  });
  try {
    const response = await fetch(`/approve/${panel.dataset.nonce}`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      // Under the page's policy, some browsers would send `Origin: null`.
      referrerPolicy: "strict-origin",
      body,
    });
    return { ...(await response.json()), isNew: response.ok };
  } catch {
    const message = "No response arrived. Reload the page to see whether the approval was accepted.";
    return { signed: false, message, isNew: false };
  }
}

/**
 * The requests that this page has approved, so that a second tap continues with the others.
 * @type {Map<HTMLElement, string>}
 */
const approved = new Map();

/**
 * Approves requests. One that is refused does not keep the other scopes of a lost region waiting.
 * @param {string} selector Selects the requests' panels.
 */
async function approve(selector) {
  const panels = /** @type {HTMLElement[]} */ ([...document.querySelectorAll(selector)]);
  const notes = new Set();
  let isComplete = true;
  for (const panel of panels.filter((it) => !approved.has(it))) {
    const { signed, message, isNew } = await sign(panel);
    if (isNew) approved.set(panel, message);
    else notes.add(signed || panels.length === 1 ? message : `${panel.id}: ${message}`);
    isComplete &&= signed;
    say(isComplete ? (notes.size ? "warn" : "good") : "bad", [...approved.values(), ...notes].join("\n"));
  }
  const [first] = approved.keys();
  if (isComplete && first) location.replace(`/approve/${first.dataset.nonce}?signed`);
}

async function enroll() {
  const name = typed("name") || "cryptorun approvals";
  const credential = await navigator.credentials.create({
    publicKey: {
      rp: { name: "cryptorun" },
      // A device replaces a passkey that has the same id, which would destroy an enrolled key.
      user: { id: random(16), name, displayName: name },
      challenge: random(32),
      pubKeyCredParams: [{ type: "public-key", alg: ES256 }],
      authenticatorSelection: { residentKey: "required", requireResidentKey: true, userVerification: "required" },
    },
  });
  const response = /** @type {AuthenticatorAttestationResponse} */ (
    /** @type {PublicKeyCredential} */ (credential).response
  );
  const encoded = response.getPublicKey();
  if (!encoded) throw new Error("the browser does not return the public key");
  const key = sshStrings(KEY_TYPE, "nistp256", bytes(encoded).slice(-POINT_BYTES), location.hostname);
  const hash = bytes(await crypto.subtle.digest("SHA-256", new Uint8Array(key)));
  element("command").textContent = `cryptorun user add-key --public-key '${KEY_TYPE} ${base64(key)}'`;
  element("fingerprint").textContent = `SHA256:${base64(hash).replaceAll("=", "")}`;
  for (const id of ["create", "enroll"]) element(id).hidden = true;
  for (const id of ["created", "copy"]) element(id).hidden = false;
  element("share").hidden = !("share" in navigator);
}

async function copy() {
  await navigator.clipboard.writeText(element("command").textContent ?? "");
  say("good", "Copied.");
}

/**
 * Runs an action when its button is pressed, and explains a failure.
 * @param {string} id
 * @param {() => Promise<void>} action
 * @param {string} cancelled The message if the user or the browser declines.
 */
function onPress(id, action, cancelled) {
  const button = /** @type {HTMLButtonElement | null} */ (document.getElementById(id));
  button?.addEventListener("click", async () => {
    if (!window.PublicKeyCredential) return say("bad", "This browser has no passkeys. Open the link in another one.");
    button.disabled = true;
    say("good", "");
    try {
      await action();
    } catch (error) {
      const isCancelled = error instanceof DOMException && ["NotAllowedError", "AbortError"].includes(error.name);
      say("bad", [...approved.values(), isCancelled ? cancelled : `The browser reports: ${error}`].join("\n"));
    } finally {
      button.disabled = false;
    }
  });
}

const notSigned = "The prompt was cancelled, or this device has no passkey for this page. Try again.";
onPress("approve", () => approve("[data-nonce]:not([data-separate])"), notSigned);
for (const { id } of document.querySelectorAll("[data-separate]")) {
  onPress(`approve-${id}`, () => approve(`#${id}`), notSigned);
}
onPress("enroll", enroll, "No passkey was created. The device needs a screen lock, or a security key with a PIN.");
onPress("copy", copy, "The browser does not allow copying. Select the command instead.");
onPress("share", () => navigator.share({ text: element("command").textContent ?? "" }), "Nothing was shared.");

// A page with a button is never reloaded, so that it does not change while the user reads it.
if (document.querySelector("[data-reload]") && !document.querySelector("[id^=approve]")) {
  setTimeout(() => location.reload(), RELOAD_MS);
}

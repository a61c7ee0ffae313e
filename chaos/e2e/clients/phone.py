"""Approval from a phone, against a real demo: enrollment, a rule change, a lost region, and the page's refusals."""

import json
import os
import re
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from playwright.sync_api import expect

from browser import SCREENSHOTS, Phone, check_no_problems, chromium
from console import MARKUP, SCOPE, approvers, status_of, wait_until_healthy
from world import Demo, Started, check, demo, free_ports, wait_for

SERVICE = "approval-page"
TAPS_MAX = 3
# The soft hyphen is invisible, and is part of the signed text.
AWKWARD_REASON = f"{MARKUP} Zürich\u00ad 🙂"


class Webhook(BaseHTTPRequestHandler):
    notices: list[dict[str, Any]] = []  # noqa: RUF012

    def do_POST(self) -> None:
        self.notices.append(json.loads(self.rfile.read(int(self.headers["content-length"]))))
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_: Any) -> None:
        pass


def link_in_notice(about: str) -> str:
    def find() -> str | None:
        return next((it["link"] for it in Webhook.notices if it.get("link") and about in json.dumps(it)), None)

    return wait_for(f"notice about {about} with a link", find, 120)


def request(world: Demo, *arguments: str, by: str = "ana") -> str:
    return str(re.findall(r"\bR-\d+", world.run(*arguments, "--reason", "scenario", by=by, codes=(0, 6)))[0])


def start_proxy(world: Demo, port: int) -> str:
    """Starts nginx, which ends TLS for the page on the next port. Returns the origin."""
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "proxy.key"]
    name = ["-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost"]
    openssl = ["openssl", "req", "-x509", *key, *name, "-out", "proxy.pem"]
    subprocess.run(openssl, cwd=world.folder, check=True, capture_output=True)
    os.environ["SSL_CERT_FILE"] = str(world.folder / "proxy.pem")
    folders = "".join(f"{it}_temp_path {it};" for it in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (world.folder / "nginx.conf").write_text(f"""
        daemon off; master_process off; pid nginx.pid; events {{}}
        http {{ access_log off; {folders} server {{
            listen 127.0.0.1:{port} ssl; ssl_certificate proxy.pem; ssl_certificate_key proxy.key;
            location / {{ proxy_pass http://127.0.0.1:{port + 1}; proxy_set_header Host $http_host; }}
        }} }}""")
    world.start(["nginx", "-p", str(world.folder), "-e", "stderr", "-c", "nginx.conf"])
    return f"https://localhost:{port}"


def start_page(world: Demo) -> tuple[Started, str]:
    """Sets the page up behind a reverse proxy as docs/phone.md says, with a webhook that receives the notices."""
    port = free_ports()
    origin = start_proxy(world, port)
    hook = ThreadingHTTPServer(("127.0.0.1", 0), Webhook)
    threading.Thread(target=hook.serve_forever, daemon=True).start()
    drivers = {"hook": {"webhook": f"http://127.0.0.1:{hook.server_port}/"}}
    world.set_notify_drivers(drivers)
    world.configure(lambda config: config["people"].update({f"service:{SERVICE}": {"grants": [{"role": "reader"}]}}))
    identity = re.sub(r"/person/(.*)/ana$", rf"/service/\1/{SERVICE}", world.spiffe("ana"))
    world.run("pki", "issue", str(world.data / "pki/authority"), identity, SERVICE)
    public = ["console", "--public", "--listen", f"127.0.0.1:{port + 1}"]
    service = [*public, "--cert", f"{SERVICE}/cert.pem", "--key", f"{SERVICE}/key.pem"]
    for cause, arguments in {
        "a service's certificate": public,
        "must not hold a signing key": [*service, "--signing-key", str(world.data / "pki/ana/signing_key")],
        "roster set --approval-page": service,
    }.items():
        refused = world.attempt(*arguments)
        check(f"the page does not start: {cause}", refused.returncode == 2 and cause in refused.stderr, refused)
    world.approve("R", request(world, "roster", "set", "--approval-page", origin))
    page = world.start(["cryptorun", *service], "ana")
    wait_for("approval page", lambda: "Serving" in page.output() or page.poll() is not None)
    check("the page starts with a reader's certificate", page.poll() is None, page.output())
    return page, origin


def create_passkey(phone: Phone) -> str:
    """Returns the public key in the command that the page offers."""
    phone.open("enroll")
    phone.tap("Create a passkey")
    phone.tap("Copy the command")
    phone.shows("#message", "Copied")
    command = phone.page.evaluate("navigator.clipboard.readText()")
    return str(re.findall(r"^cryptorun user add-key --public-key '([^']+)'$", command)[0])


def enroll(world: Demo, phone: Phone) -> str:
    phone.open("enroll")
    phone.inspect("phone-enroll")
    key = create_passkey(phone)
    phone.inspect("phone-enrolled")
    listed = subprocess.check_output(["ssh-keygen", "-lf", "-"], input=key, text=True)
    check("the page's fingerprint is ssh-keygen's", phone.page.inner_text("#fingerprint") == listed.split()[1], listed)
    rule = request(world, "user", "add-key", "--public-key", key, by="ben")
    world.run("replication", "approve", rule, "--yes")
    return key


def signed_entries(world: Demo, subject: str, user: str) -> list[str]:
    """Returns each statement and signature of a user in the exported audit log."""
    export = world.folder / "audit.jsonl"
    export.unlink(missing_ok=True)
    world.run("audit", "export", "--out", str(export))
    entries = [json.loads(line).get("entry", {}) for line in export.read_bytes().splitlines()]
    signed = [it for it in entries if (it.get("action"), it.get("subject")) == ("signed", subject)]
    return [it["detail"] for it in signed if it["actor"] == {"person": user}]


def verify_offline(world: Demo, subject: str, key: str) -> None:
    [detail] = signed_entries(world, subject, "ben")
    statement, signature = detail.split("\n\n")
    (world.folder / "allowed").write_text(f"ben {key}\n")
    (world.folder / "approval.sig").write_text(signature)
    verify = ["ssh-keygen", "-Y", "verify", "-f", "allowed", "-I", "ben", "-n", "cryptorun-approval"]
    codes = [
        subprocess.run(
            [*verify, "-s", "approval.sig"],
            input=f"{it}\n".encode(),
            cwd=world.folder,
            capture_output=True,
            check=False,
        ).returncode
        for it in (statement, statement.replace(subject, f"{subject}0"))
    ]
    check(f"ssh-keygen verifies the exported signature of {subject}, and no other text", codes == [0, 255], codes)


def rule_change(world: Demo, ben: Phone, stranger: Phone, key: str) -> None:
    rule = world.propose(lambda config: config["people"].update(eve={"grants": [{"role": "reader"}]}), AWKWARD_REASON)
    link = link_in_notice(rule)
    ben.open_link(link)
    ben.shows(f"#{rule}", MARKUP)
    check("markup stays text", ben.page.locator("main img, main b").count() == 0)
    ben.inspect("phone-rule")

    ben.page.locator(".statement").evaluate("it => it.textContent = it.textContent.replaceAll('eve', 'ana')")
    ben.tap("Approve")
    ben.shows("#message", "The statement has changed")
    ben.inspect("phone-refusal")
    create_passkey(stranger)
    stranger.open_link(link)
    stranger.tap("Approve")
    stranger.shows("#message", "not enrolled")
    stranger.recognize_user(False)
    stranger.tap("Approve")
    stranger.shows("#message", "The prompt was cancelled")
    check("an altered statement and an unknown passkey are refused", not signed_entries(world, rule, "ben"))

    ben.open_link(link)
    ben.tap("Approve")
    ben.shows(".outcome", f"ben approved {rule}")
    check(f"a rule change is approved in {ben.taps} taps", ben.taps <= TAPS_MAX)
    check("the rule change takes effect", "reader" in world.run("whoami", by="eve"))
    verify_offline(world, rule, key)
    ben.open_link(link)
    ben.shows(".outcome", f"{rule} applied")


def lost_region(world: Demo, ben: Phone, key: str) -> None:
    wait_until_healthy(world)
    region = world.scope(SCOPE)["holder"]
    Webhook.notices.clear()
    world.run("lab", "freeze", region)
    link = link_in_notice(SCOPE)
    ben.open_link(link)
    ben.shows("h1", region)
    promotions = [it.get_attribute("id") for it in ben.page.locator("[data-nonce]").all()]
    promotion = ben.page.locator("[data-nonce]", has_text=SCOPE).get_attribute("id")
    ben.shows(f"#{promotion}", "Possible loss")
    ben.inspect("phone-incident")

    ben.open_link(link)
    ben.tap("Approve")
    expect(ben.page.locator(".outcome .badge")).to_contain_text([f"ben approved {it}" for it in promotions])
    further = len(promotions) - 1
    check(
        f"{ben.taps - further} taps approve a failover, and one prompt each of {further} more",
        ben.taps - further <= TAPS_MAX,
    )
    check("the cluster counts the approval", approvers(world, promotion) == ["ben"])
    ben.open_link(link)
    ben.tap("Approve")
    ben.shows("#message", f"ben has already signed {promotion}")

    ben.page.goto(f"{link}?signed")
    world.run("replication", "approve", promotion, "--yes", "--reason", "scenario", codes=(0, 6))
    ben.shows("main", f"{promotion} done")
    ben.page.screenshot(path=SCREENSHOTS / "phone-outcome.png", full_page=True)
    check("the failover completes, and the page shows it", world.scope(SCOPE)["holder"] != region)
    history = world.run("replication", "history", promotion, "-o", "json")
    check("the approval has the default reason", "approved with a passkey" in history, history)
    verify_offline(world, promotion, key)
    world.run("lab", "thaw", region)
    world.run("audit", "verify")


def refuses_foreign_requests(phone: Phone) -> None:
    origin = phone.address.rstrip("/")
    statuses = [
        status_of(f"{origin}/enroll", Host="example.com"),
        status_of(f"{origin}/approve/0", {"reason": "test"}, Origin="http://localhost:1"),
        status_of(f"{origin}/audit"),
    ]
    check("another host, another origin and the console's views are refused", statuses == [403, 403, 404], statuses)
    phone.open(f"approve/{'0' * 32}")
    phone.shows("h1", "Nothing waits at this link")
    phone.inspect("phone-unknown")


def run(program: Path) -> None:
    with demo(program, "--fast", "--pairs=2", "--no-history") as world, chromium() as browser:
        page, origin = start_page(world)
        ben, stranger = (Phone(browser, origin) for _ in range(2))
        refuses_foreign_requests(stranger)
        key = enroll(world, ben)
        rule_change(world, ben, stranger, key)
        lost_region(world, ben, key)
        check_no_problems(ben, stranger)
        check("the page stops on SIGTERM", page.stop() == 0, page.output())

"""Consoles in headless Chromium."""

import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from playwright.sync_api import Browser, Locator, Page, expect, sync_playwright

from world import REPOSITORY, Demo, Failure, Started, check, wait_for

VIEWS = {"overview": "", **{it: it for it in ("market", "approvals", "promotion", "data", "audit")}}
AXE = REPOSITORY / "target/browser/node_modules/axe-core/axe.min.js"
SCREENSHOTS = REPOSITORY / "target/console-screenshots"
TAB_STOPS_MAX = 60
PHONE_WIDTH = 390


@contextmanager
def chromium() -> Iterator[Browser]:
    expect.set_options(timeout=60_000)
    with sync_playwright() as playwright:
        # The approval page's certificate is self-signed.
        yield playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--ignore-certificate-errors"])


class Tab:
    """A browser tab on the pages below one address."""

    def __init__(self, page: Page, address: str) -> None:
        self.page, self.address = page, address
        self.uses_keyboard = False
        # Script errors, violations of the content security policy and requests to other servers.
        self.problems: list[str] = []
        self.page.on("pageerror", lambda error: self.problems.append(str(error)))
        self.page.on("console", lambda it: self.note(it.text, "Content Security Policy" in it.text))
        self.page.on("request", lambda it: self.note(it.url, not it.url.startswith(self.address)))

    def note(self, problem: str, occurred: bool) -> None:
        self.problems += [problem] * occurred

    def open(self, path: str) -> None:
        self.page.goto(self.address + path)
        expect(self.page.locator("[aria-busy]")).to_have_count(0)

    def shows(self, selector: str, text: str) -> None:
        expect(self.page.locator(selector)).to_contain_text(text)

    def focus(self, target: Locator) -> None:
        expect(target).to_be_visible()
        for _ in range(TAB_STOPS_MAX):
            if target.evaluate("it => it === document.activeElement"):
                return
            self.page.keyboard.press("Tab")
        raise Failure(f"Tab does not reach {target}")

    def follow(self, target: Locator) -> None:
        """Activates a link or a button, and waits for the next page."""
        with self.page.expect_navigation():
            if self.uses_keyboard:
                self.focus(target)
                self.page.keyboard.press("Enter")
            else:
                target.click()

    def press(self, name: str) -> None:
        self.follow(self.page.get_by_role("button", name=name).or_(self.page.get_by_role("link", name=name)).first)

    def type(self, field: Locator, text: str) -> None:
        if self.uses_keyboard:
            self.focus(field)
        else:
            field.click()
        self.page.keyboard.type(text)

    def reason(self, request: str) -> Locator:
        return self.page.locator(f"#{request}").get_by_label("Reason")

    def inspect(self, name: str) -> None:
        """Saves screenshots of the page in both themes and widths, and checks each with axe-core."""
        self.page.evaluate(AXE.read_text())
        size = self.page.viewport_size
        for scheme in ("light", "dark"):
            for width in (PHONE_WIDTH, 1440):
                self.page.emulate_media(color_scheme=scheme)
                self.page.set_viewport_size({"width": width, "height": 900})
                self.page.screenshot(path=SCREENSHOTS / f"{name}-{scheme}-{width}.png", full_page=True)
                violations = self.page.evaluate("async () => (await axe.run({resultTypes: ['violations']})).violations")
                found = [(it["id"], it["impact"], it["nodes"][0]["html"]) for it in violations]
                excess = self.page.evaluate("document.documentElement.scrollWidth") - width
                check(
                    f"{name}, {scheme}, {width} px: no axe violation or overflow",
                    not found and excess <= 0,
                    (found, excess),
                )
        self.page.set_viewport_size(size)


class Console(Tab):
    """One user's console and a browser tab on it."""

    def __init__(self, world: Demo, browser: Browser, user: str, **options: Any) -> None:
        self.process: Started = world.start(["cryptorun", "console"], user)
        address = wait_for("address", lambda: re.search(r"(http://\S+)\n", self.process.output()))[1]
        super().__init__(browser.new_page(viewport={"width": 1440, "height": 900}, **options), address)
        self.open("")

    def inspect_views(self, state: str) -> None:
        for view, path in VIEWS.items():
            self.open(path)
            self.inspect(f"{view}-{state}")


class Phone(Tab):
    """A phone with a virtual authenticator. It counts its user's taps: links, buttons and the authenticator's prompts."""

    def __init__(self, browser: Browser, origin: str) -> None:
        screen = {"width": PHONE_WIDTH, "height": 844}
        page = browser.new_page(viewport=screen, has_touch=True, permissions=["clipboard-read", "clipboard-write"])
        super().__init__(page, f"{origin}/")
        self.taps = 0
        self.device = page.context.new_cdp_session(page)
        self.device.send("WebAuthn.enable")
        features = dict.fromkeys(("hasResidentKey", "hasUserVerification", "isUserVerified"), True)
        options = {"protocol": "ctap2", "transport": "internal", **features}
        self.authenticator = self.device.send("WebAuthn.addVirtualAuthenticator", {"options": options})
        self.device.on("WebAuthn.credentialAsserted", lambda _: self.count_tap())

    def count_tap(self) -> None:
        self.taps += 1

    def open_link(self, link: str) -> None:
        self.taps = 1
        self.page.goto(link)

    def tap(self, name: str) -> None:
        button = self.page.get_by_role("button", name=name)
        expect(button).to_be_in_viewport(ratio=1)
        self.count_tap()
        button.tap()

    def recognize_user(self, succeeds: bool) -> None:
        self.device.send("WebAuthn.setUserVerified", {**self.authenticator, "isUserVerified": succeeds})


def check_no_problems(*tabs: Tab) -> None:
    problems = [it for tab in tabs for it in tab.problems]
    check("no script error, blocked content or foreign request", not problems, problems)

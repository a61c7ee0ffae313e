"""The console against a real demo: two incidents, its refusals, and every view's accessibility."""

import json
import re
import time
import urllib.error
import urllib.parse
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from playwright.sync_api import Browser, expect

from browser import Console, check_no_problems, chromium
from world import REGIONS, REPOSITORY, Demo, check, demo, wait_for

SCOPE = "warm/global"
MARKUP = "<img src=x onerror=alert(1)> & \"'</td><b>bold"
DISPLAY_DELAY_MAX_S = 2


def status_of(address: str, form: dict[str, str] | None = None, **headers: str) -> int:
    request = urllib.request.Request(address, urllib.parse.urlencode(form).encode() if form else None, headers)
    try:
        with urllib.request.urlopen(request) as response:
            return int(response.status)
    except urllib.error.HTTPError as error:
        return error.code


def other_region(world: Demo) -> str:
    return next(it for it in REGIONS if it != world.scope(SCOPE)["holder"])


def wait_until_healthy(world: Demo) -> None:
    wait_for("healthy cluster", lambda: world.attempt("status", "--check").returncode == 0, 180)


def approvers(world: Demo, promotion: str) -> list[str]:
    return sorted(json.loads(world.run("replication", "history", promotion, "-o", "json"))["promotion"]["approvals"])


def refuses_foreign_requests(address: str) -> None:
    origin = address.rsplit("/", 2)[0]
    check("the demo's own console responds", status_of(address, Origin=origin) == 200)
    for name, status in {
        "no token": status_of(f"{origin}/"),
        "a wrong token": status_of(f"{origin}/{'0' * 32}/"),
        "a foreign Host": status_of(address, Host="example.com"),
        "a foreign Origin": status_of(f"{address}approvals", {"action": "deny"}, Origin="http://127.0.0.1:1"),
    }.items():
        check(f"a request with {name} is refused", status == 403, status)


def make_eve_a_reader(world: Demo, ben: Console) -> None:
    rule = world.propose(lambda config: config["people"].update(eve={"grants": [{"role": "reader"}]}))
    ben.open("")
    ben.press(f"Review {rule}")
    ben.shows(f"#{rule} .statement", "user: eve reader")
    ben.press(f"Approve {rule}")
    check("a rule change is approved in the console", "reader" in world.run("whoami", by="eve"))


def switchover(world: Demo, browser: Browser, ana: Console, ben: Console) -> None:
    ana.open("approvals")
    ana.page.get_by_label("To", exact=False).first.select_option(other_region(world))
    expect(ana.page.get_by_role("button", name="Request")).to_have_count(0)
    ana.press("Dry run")
    ana.shows("#move", "would proceed")
    ana.inspect("dry-run")
    ana.type(ana.reason("move"), MARKUP)
    ana.press("Request this switchover")
    promotion = re.findall(r"P-\d+", ana.page.url)[0]
    for path in ("approvals", "promotion", f"audit?search={urllib.parse.quote(MARKUP)}"):
        ben.open(path)
        ben.shows("main", MARKUP)
        check(f"markup stays text in {path.split('?')[0]}", ben.page.locator("main img, main b").count() == 0)

    eve = Console(world, browser, "eve")
    eve.open("approvals")
    eve.shows(f"#{promotion}", "You cannot approve")
    check("a reader has no buttons", eve.page.locator("form[method=post]").count() == 0)
    ben.open("approvals")
    shown = {name: ben.page.locator(f"[name={name}]").input_value() for name in ("facts", "statements")}
    form = {"id": promotion, "reason": "test", **shown}
    statuses = [status_of(f"{eve.address}approvals", {**form, "action": it}) for it in ("approve", "deny", "cancel")]
    check("a reader's forms are refused", statuses == [403] * 3, statuses)
    eve.page.close()

    ben.type(ben.reason(promotion), "looks fine\n")
    world.run("replication", "pause", "--tier", SCOPE, "--for", "10m", "--reason", "scenario")
    ben.shows(f"#{promotion}-unmet", "pause")
    expect(ben.reason(promotion)).to_be_focused()
    ben.press(f"Approve {promotion}")
    ben.shows("#notice", "the facts have changed")
    expect(ben.reason(promotion)).to_have_value("looks fine")
    check("an approval of changed facts is refused", approvers(world, promotion) == ["ana"])
    ben.inspect("refusal")
    world.run("replication", "resume", "--tier", SCOPE)
    expect(ben.page.locator(f"#{promotion}-unmet")).to_have_count(0)
    ben.press(f"Approve {promotion}")
    ben.shows("#state", f"{promotion} done")
    check("the switchover completes after a second look", approvers(world, promotion) == ["ana", "ben"])


def reported_lost_at(world: Demo, region: str) -> float:
    """Polls `status` at the other regions' nodes, where it does not first wait for the frozen one."""
    nodes = [it["addresses"]["api"] for it in world.processes() if it["role"] == "node" and it["region"] != region]
    wait_for("loss", lambda: f"{region} is lost" in world.attempt("status", "--endpoints", ",".join(nodes)).stdout, 120)
    return time.monotonic()


def lose_holder(world: Demo, console: Console) -> tuple[str, str]:
    """Freezes the holder's region. Returns it, and the promotion that the controller opens."""
    region = world.scope(SCOPE)["holder"]
    console.open("")
    world.run("lab", "freeze", region)
    with ThreadPoolExecutor() as pool:
        reported = pool.submit(reported_lost_at, world, region)
        wait_for("loss on the page", lambda: f"{region} is lost" in console.page.inner_text("main"), 120)
        delay = time.monotonic() - reported.result()
    check(f"the overview shows the loss {delay:+.2f} s after `status`", delay <= DISPLAY_DELAY_MAX_S)
    request = console.page.locator("#attention .request", has_text=SCOPE)
    return region, re.findall(r"P-\d+", request.inner_text())[0]


def incident(world: Demo, ana: Console, ben: Console, uses_keyboard: bool) -> None:
    wait_until_healthy(world)
    ben.open("")
    region, promotion = lose_holder(world, ana)
    if not uses_keyboard:
        ana.inspect_views("incident")
        ana.open("")
    for console in (ana, ben):
        console.uses_keyboard = uses_keyboard
        if console is ana:
            console.press(f"Review {promotion}")
            console.shows(f"#{promotion}", "Possible loss")
            console.type(console.reason(promotion), f"{region} is down")
            console.press(f"Approve {promotion}")
        else:
            words = " ".join(console.page.locator(".incident > :not(.request)").all_inner_texts()).split()
            check("one incident says cause, effect and action in 60 words", len(words) <= 60, " ".join(words))
            console.type(console.page.locator(".incident [name=reason]"), f"{region} is down")
            console.press(console.page.locator("[value=approve_all]").inner_text())
        console.shows(".timeline", f"{region} is down")
    ana.shows("#state", f"{promotion} done")
    expect(ana.page.locator(".timeline li").last).to_contain_text("report")
    if not uses_keyboard:
        ana.inspect("promotion-done")
    ben.open(f"promotion?id={promotion}")
    ben.press(f"Audit entries of {promotion}")
    names = ben.page.locator("#audit tr", has=ben.page.get_by_text("approve", exact=True)).locator("[data-label=Who]")
    expect(names).to_have_count(2)
    means, found = "keyboard" if uses_keyboard else "mouse", names.all_inner_texts()
    check(f"two users fail over by {means}, and the audit names both", found == ["ben", "ana"], found)
    world.run("lab", "thaw", region)


def lost_quorum(world: Demo, console: Console) -> None:
    wait_until_healthy(world)
    console.open("")
    for region in REGIONS[:2]:
        world.run("lab", "freeze", f"node-{region}")
    console.shows("#quorum", "No quorum")
    expect(console.page.locator("#known tbody tr")).to_contain_text(["unavailable", "unavailable", "1 of 3 voters"])
    console.shows("#content > .old-label", "Old data")
    console.inspect("no-quorum")
    for region in REGIONS[:2]:
        world.run("lab", "thaw", f"node-{region}")
    console.shows("#connection", "Live")
    check("the console stops on SIGTERM", console.process.stop() == 0)
    console.shows("#offline", "Old data")
    console.inspect("stopped")


def run(program: Path) -> None:
    with demo(program, "--fast") as world, chromium() as browser:
        refuses_foreign_requests(json.loads((world.data / "demo.json").read_text())["console"])
        ana, ben = Console(world, browser, "ana"), Console(world, browser, "ben")
        make_eve_a_reader(world, ben)
        switchover(world, browser, ana, ben)
        ana.inspect_views("healthy")
        incident(world, ana, ben, uses_keyboard=False)
        check_no_problems(ana, ben)
    # The controller's cooldown would delay a second failover in the same cluster.
    with demo(program, "--fast", "--unsigned-approvals") as world, chromium() as browser:
        ana, ben = Console(world, browser, "ana"), Console(world, browser, "ben")
        incident(world, ana, ben, uses_keyboard=True)
        lost_quorum(world, ana)
        check_no_problems(ana, ben)


def screenshot(program: Path) -> None:
    """Makes the manual's picture: the overview after a region was lost, with production timers."""
    with demo(program) as world, chromium() as browser:
        console = Console(world, browser, "ana")
        console.page.wait_for_timeout(45_000)  # The trends need a healthy beginning.
        lose_holder(world, console)
        console.page.wait_for_timeout(8_000)  # The scopes in mode `auto` move first.
        console.page.screenshot(path=REPOSITORY / "docs/console.png", full_page=True)

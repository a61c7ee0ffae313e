"""The operations pages and the phone sign what they show, and hide no request that still waits."""

import json
import re
from datetime import UTC, datetime
from pathlib import Path

from playwright.sync_api import Browser, expect

from browser import Console, Phone, check_no_problems, chromium
from console import SCOPE, approvers, other_region, wait_until_healthy
from phone import Webhook, enroll, link_in_notice, start_page
from world import REGIONS, Demo, check, demo, wait_for

COLD = "cold/global"


def audited(world: Demo, words: str) -> str:
    return world.run("audit", "list", "--search", words, "-o", "csv")


def check_readiness(world: Demo, ana: Console) -> None:
    ana.open("")
    for text in ("none is scheduled", "GB free", "none is due for renewal"):
        ana.shows("#readiness", text)
    backup = ["--config", str(world.data / f"worker-{REGIONS[0]}.yaml"), "--folder", str(world.folder / "backups")]
    (world.folder / "backups").mkdir()
    world.run("backup", "create", *backup)
    ana.shows("#readiness", f"in {REGIONS[0]}")
    for chunk in world.folder.glob("backups/*/chunks/*/*"):
        chunk.write_bytes(b"damaged")
    world.run("backup", "verify", *backup, codes=(1,))
    ana.shows("#readiness", "DAMAGED")
    check("a damaged backup is not `Nothing to do`", "Nothing to do" not in ana.page.inner_text("#attention"))
    ana.inspect("overview-damaged-backup")


def check_own_requests(world: Demo, ana: Console, ben: Console) -> None:
    ana.open(f"approvals?scope={SCOPE}&to={other_region(world)}")
    ana.shows("#move", "would proceed")
    ana.page.locator("[name=to]").select_option(REGIONS[2])
    expect(ana.page.get_by_role("button", name="Request")).to_be_hidden()
    ana.shows("#outdated", "Make a new dry run")
    ana.press("Dry run")
    ana.type(ana.reason("move"), "planned work")
    ana.press("Request this switchover")
    promotion = re.findall(r"P-\d+", ana.page.url)[0]
    check("only the form's own move is requested", REGIONS[2] in ana.page.inner_text(f"#{promotion} h2"))
    check("the requester's approval has the reason", "planned work" in audited(world, f"approve {promotion}"))
    ben.open("approvals")
    ben.press(f"Deny {promotion}")
    ben.shows("#notice", "type a reason, and then choose Deny")
    rule = world.propose(lambda config: config["people"].update(eve={"grants": [{"role": "reader"}]}))
    for request in (promotion, rule):
        ana.open("approvals")
        ana.type(ana.reason(request), f"changed my mind on {request}")
        ana.press(f"Cancel {request}")
        ana.shows("main", f"{request} cancelled")
        check(f"the reason for cancelling {request} is audited", "my mind" in audited(world, f"changed {request}"))


def check_audit(world: Demo, ana: Console) -> None:
    while (
        rule := world.propose(lambda config: config["people"].update(eve={"grants": [{"role": "reader"}]}))
    ) != "R-11":
        world.run("replication", "cancel", rule)
    today = datetime.now(UTC).date()
    ana.open(f"audit?search=R-1&since=1d&until={today}")
    subjects = set(ana.page.locator("[data-label=Subject]").all_inner_texts())
    check(
        "an id matches only itself, and a date includes its day", "R-1" in subjects and "R-10" not in subjects, subjects
    )
    ana.open("audit")
    heights = ana.page.locator("#audit tbody tr").evaluate_all("all => all.map(it => it.offsetHeight)")
    check("each entry takes one line", max(heights) < 2 * min(heights) - 15, heights)
    world.run("replication", "cancel", rule)


def lose_region(world: Demo) -> tuple[str, str]:
    """Returns the two failovers, as the CLI lists them for ben although its first endpoint is the lost node."""

    def failovers() -> tuple[str, str] | None:
        listed = json.loads(world.run("replication", "approve", "-o", "json", by="ben"))
        ids = {it["promotion"]["scope"]: it["promotion"]["id"] for it in listed if "promotion" in it}
        return (ids[SCOPE], ids[COLD]) if ids.keys() >= {SCOPE, COLD} else None

    Webhook.notices.clear()
    world.run("lab", "cut", REGIONS[0])
    return wait_for("failovers", failovers, 120)


def lose_region_with_failed_check(world: Demo) -> tuple[str, str]:
    """Returns the failover whose check fails, and the other one."""
    world.run("lab", "venue", "--pair-fault=redenominate", "--symbol=ETH/USD", "--at=coinbase", "--seconds=2")
    is_failing = re.compile("FAIL +anomaly").findall
    wait_for("failed check", lambda: len(is_failing(world.attempt("data", "checks").stdout)) == len(REGIONS), 300)
    return lose_region(world)


def check_left_out(world: Demo, browser: Browser, ana: Console, phone: Phone) -> None:
    failing, clean = lose_region_with_failed_check(world)
    warning = f"{failing} {SCOPE} is not included and still needs you"
    link = link_in_notice(REGIONS[0])
    phone.open_link(link)
    phone.shows(".action", warning)
    phone.shows(".action", "anomaly fails")
    ana.open(f"approvals#{clean}")
    reason = ana.page.locator(f"#{clean} dt:text-is('Reason') + dd").inner_text()
    check(
        "the phone words the reason as the console does",
        re.sub(r"\d", "", reason) in re.sub(r"\d", "", phone.page.inner_text("main")),
    )
    phone.inspect("phone-left-out")
    phone.tap(f"Approve {clean}")
    phone.shows("h1", "Not finished")
    phone.shows("main", warning)

    ana.open("")
    ana.shows(".incident form", warning)
    ana.shows(f"#review-{failing}", "the check anomaly fails")
    ana.inspect("overview-left-out")
    ben = Console(world, browser, "ben")
    ben.shows(f"#review-{clean}", "1 of 2: ben")
    ana.type(ana.page.locator(".incident [name=reason]"), "the region is gone")
    ana.press(f"Fail over {COLD}")
    ana.shows("#state", f"{clean} done")
    ana.shows("#waiting", f"{failing} still waiting")
    check("the typed reason is audited", "the region is gone" in audited(world, f"approve {clean}"))
    check("no page looks finished while a failover waits", approvers(world, failing) == [])
    ana.inspect("promotion-not-finished")

    ben.open("approvals")
    ben.press(f"Approve {failing}")
    ben.open("")
    ben.shows(f"#incident-{REGIONS[0]}", "You have approved")
    ben.shows(f"#review-{failing}", "Possible loss")
    world.run("replication", "approve", failing, "--break-glass", "--yes", "--reason=alone", by="ben", codes=(0, 6))
    ana.open(f"promotion?id={failing}")
    ana.shows("#glass", "Another user must review it")
    ana.shows(".figures", "1 of 2: ben, by breaking glass")
    ana.inspect("promotion-broke-glass")
    check_no_problems(ben)


def check_others_finish_one(world: Demo, ana: Console, phone: Phone) -> None:
    """Others complete the failover of a link, while ana types her reason."""
    wait_until_healthy(world)
    found = lose_region(world)
    link = link_in_notice(REGIONS[0])
    phone.open_link(link)
    first = phone.page.locator(f"[data-nonce='{link.rsplit('/', 1)[1]}']").get_attribute("id") or ""
    [second] = {*found} - {first}
    ana.open("")
    field = ana.page.locator(".incident [name=reason]")
    ana.type(field, "half a sent")
    for user in ("ben", "ana"):
        world.run("replication", "approve", first, "--yes", by=user, codes=(0, 6))
    expect(ana.page.locator(".incident [name=id]")).to_have_value(second)
    expect(field).to_have_value("half a sent")
    expect(field).to_be_focused()
    phone.open_link(link)
    expect(phone.page.locator("#approve")).to_have_text(f"Approve {second}")
    check("the typed reason and the link outlast one of the failovers", field.input_value() == "half a sent")


def run(program: Path) -> None:
    for has_failed_check in (False, True):
        with demo(program, "--fast", "--pairs=2", "--no-history") as world, chromium() as browser:
            world.configure(lambda it: it["scopes"][COLD].update(mode="approve", people=2))
            phone, ana = Phone(browser, start_page(world)[1]), Console(world, browser, "ana")
            enroll(world, phone)
            if has_failed_check:
                check_readiness(world, ana)
                check_left_out(world, browser, ana, phone)
            else:
                check_own_requests(world, ana, Console(world, browser, "ben"))
                check_audit(world, ana)
                check_others_finish_one(world, ana, phone)
            check_no_problems(ana, phone)

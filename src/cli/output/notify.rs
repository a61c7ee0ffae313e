//! Renders notification drivers and delivery results.

use cryptorun_core::model::notify::Receipt;
use cryptorun_core::wire::{DriverTried, NotifyStatus};
use cryptorun_view::render::table::{Cell, Table, Tone};
use cryptorun_view::render::text::{format_time, list, one_line};
use cryptorun_view::terminal::TerminalInfo;

/// Renders the output of `notify list`.
pub fn status(status: &NotifyStatus, terminal: &TerminalInfo) -> String {
    if status.drivers.is_empty() {
        return "no notifications are sent: `notify` in cluster.yaml names no driver\n".to_owned();
    }
    let mut drivers = Table::new(&["DRIVER", "WAY", "TO", "WHEN"]).text_column("LAST");
    for driver in &status.drivers {
        let after: Vec<String> = status
            .ladder
            .iter()
            .filter(|level| level.ring.iter().any(|name| *name == driver.name))
            .map(|level| match level.after.0 {
                0 => "at once".to_owned(),
                _ => format!("after {}", level.after),
            })
            .collect();
        let last = driver.last.as_ref().map_or("–".into(), last_delivery_cell);
        drivers.row(&[&driver.name, &driver.way, &driver.to, &after.join(", "), &last]);
    }
    let mut text = drivers.draw(terminal);
    for call in &status.due {
        let why = call.failed.as_deref().unwrap_or("being notified");
        text.push_str(&format!(
            "due for {}: {} by {}: {why}\n  {}\n",
            call.lasting,
            call.notice,
            call.driver,
            one_line(&call.text)
        ));
    }
    if !status.receipts.is_empty() {
        let mut table = Table::new(&["WHEN", "DRIVER", "ABOUT", "NEWS"]).text_column("HOW");
        for receipt in &status.receipts {
            let notice = &receipt.call.notice;
            table.row(&[
                &format_time(receipt.at.wall),
                &receipt.call.driver.as_str(),
                &notice.subject.as_str(),
                &notice.event,
                &delivery_cell(receipt),
            ]);
        }
        text.push('\n');
        text.push_str(&table.draw(terminal));
    }
    text
}

fn last_delivery_cell(receipt: &Receipt) -> Cell {
    let when = format_time(receipt.at.wall);
    match &receipt.failed {
        None => format!("{when} delivered").into(),
        Some(why) => Cell::toned(format!("{when} failed: {why}"), Tone::Bad),
    }
}

fn delivery_cell(receipt: &Receipt) -> Cell {
    match (&receipt.failed, receipt.tries) {
        (None, 1) => "delivered".into(),
        (None, tries) => format!("delivered on attempt {tries}").into(),
        (Some(why), _) => Cell::toned(format!("delivery failed: {why}"), Tone::Bad),
    }
}

/// Renders the output of `notify test`.
pub fn test_results(tried: &[DriverTried]) -> String {
    let mut text = String::new();
    for driver in tried {
        let (sign, how) = match &driver.failed {
            None if driver.delivered_by.is_empty() => ('✓', "delivered".to_owned()),
            None => ('✓', format!("delivered from {}", list(&driver.delivered_by))),
            Some(why) => ('✗', format!("delivery failed: {why}")),
        };
        text.push_str(&format!(
            "{sign} {} ({}) {how}, {}\n",
            driver.driver, driver.way, driver.took
        ));
    }
    text
}

//! Redaction of driver URLs for display, because knowing a webhook's URL is enough to call it.
//!
//! A URL often has a token after the host or a password before it, so it is displayed as `scheme://host/***`. A
//! redacted URL can be submitted again: [`Secrets::restore`] substitutes the real URL, so that users can edit a
//! configuration without knowing its secrets. A tag after `***` identifies a URL other than the current one: `***R-7`
//! is the URL that rule change R-7 set, and `***R-7.was` is the URL that it replaced.
//!
//! `file://` URLs are not redacted: they name a file on each node and are not secret.

use super::ClusterConfig;
use super::edit::Edit;
use crate::model::notify::Driver;
use crate::model::rules::{RuleChange, RuleDiff, RuleId};
use crate::types::name::Name;
use std::collections::BTreeMap;

const MASK: &str = "***";
const OLD_TAG_SUFFIX: &str = ".was";
const NEW_TAG: &str = "new";

type Drivers = BTreeMap<Name, Driver>;

/// Redacts `https://hooks.example/T0/s3cret` to `https://hooks.example/***`, followed by `tag`.
fn masked(url: &str, tag: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    let has_no_secret = host == authority && matches!(path, "" | "/");
    match scheme == "file" || has_no_secret || redaction_tag(url).is_some() {
        true => url.to_owned(),
        false => format!("{scheme}://{host}/{MASK}{tag}"),
    }
}

/// Returns the suffix after `***` that identifies which URL was redacted, or `None` if the URL is not redacted.
fn redaction_tag(url: &str) -> Option<&str> {
    let (_, rest) = url.split_once("://")?;
    rest.split_once('/')?.1.strip_prefix(MASK)
}

fn mask(drivers: &mut Drivers, tag: impl Fn(&Name, &str) -> String) {
    for (name, driver) in drivers {
        if let Some(url) = driver.way.url_mut() {
            *url = masked(url, &tag(name, url));
        }
    }
}

impl Edit {
    /// Returns the old and the new drivers, if this edit changes drivers.
    fn drivers(&self) -> Option<(&Drivers, &Drivers)> {
        match self {
            Self::Notify { was, becomes } => Some((&was.drivers, &becomes.drivers)),
            Self::Traffic { was, becomes } => Some((was, becomes)),
            _ => None,
        }
    }

    fn drivers_mut(&mut self) -> Option<(&mut Drivers, &mut Drivers)> {
        match self {
            Self::Notify { was, becomes } => Some((&mut was.drivers, &mut becomes.drivers)),
            Self::Traffic { was, becomes } => Some((was, becomes)),
            _ => None,
        }
    }

    /// Returns a copy with redacted URLs. If the edit changes a URL, the suffix `before` is appended to the redacted
    /// old URL and the suffix `after` to the redacted new URL.
    fn masked(&self, before: &str, after: &str) -> Self {
        let mut edit = self.clone();
        let is_unchanged = |drivers: &Drivers, name: &Name, url: &str| {
            drivers.get(name).and_then(|it| it.way.url()).is_some_and(|other| other == url)
        };
        if let (Some((old, new)), Some((was, becomes))) = (self.drivers(), edit.drivers_mut()) {
            let kept = if before.is_empty() { before } else { after };
            mask(was, |name, url| {
                if is_unchanged(new, name, url) { kept } else { before }.to_owned()
            });
            mask(becomes, |name, url| {
                if is_unchanged(old, name, url) { kept } else { after }.to_owned()
            });
        }
        edit
    }

    /// Redacts an edit that has not been proposed yet.
    pub fn redacted(&self) -> Self {
        self.masked("", NEW_TAG)
    }

    /// Replaces the new URLs that [`Edit::redacted`] hid with the real URLs from the desired configuration.
    pub fn with_addresses_of(mut self, wanted: &ClusterConfig) -> Self {
        if let Some((_, becomes)) = self.drivers_mut() {
            for (name, driver) in becomes {
                let Some(url) =
                    driver.way.url_mut().filter(|url| redaction_tag(url) == Some(NEW_TAG))
                else {
                    continue;
                };
                if let Some(real_url) = wanted.driver(name).and_then(|it| it.way.url()) {
                    url.clone_from(real_url);
                }
            }
        }
        self
    }

    /// Redacts an edit that belongs to the rule change `rule`.
    pub fn redacted_for_rule(&self, rule: RuleId) -> Self {
        self.masked(&format!("{rule}{OLD_TAG_SUFFIX}"), &rule.to_string())
    }
}

impl RuleDiff {
    /// Returns a copy with redacted URLs. Each ends in the id of the rule change, so that the real URL can be looked up
    /// later.
    pub fn redacted(&self, rule: RuleId) -> Self {
        match self {
            Self::Configuration { edits } => Self::Configuration {
                edits: edits.iter().map(|edit| edit.redacted_for_rule(rule)).collect(),
            },
            other => other.clone(),
        }
    }
}

impl ClusterConfig {
    /// Returns a copy with redacted driver URLs.
    pub fn redacted(&self) -> Self {
        let mut config = self.clone();
        mask(&mut config.notify.drivers, |_, _| String::new());
        mask(&mut config.traffic, |_, _| String::new());
        config
    }

    /// Prepares this configuration for comparison with `known`. If `known` is redacted, redacts this one too. Otherwise
    /// replaces each redacted URL with the URL in `known` that it stands for.
    pub fn comparable_to(mut self, known: &Self) -> Self {
        if known.first_redacted_driver().is_some() {
            return self.redacted();
        }
        for (name, driver) in self.notify.drivers.iter_mut().chain(&mut self.traffic) {
            let Some(url) = driver.way.url_mut() else { continue };
            let real_url = known.driver(name).and_then(|it| it.way.url());
            if let Some(real_url) = real_url.filter(|real_url| masked(real_url, "") == *url) {
                url.clone_from(real_url);
            }
        }
        self
    }

    /// Returns the name of a driver whose URL is redacted and therefore unusable, if there is one.
    pub fn first_redacted_driver(&self) -> Option<&Name> {
        let mut drivers = self.notify.drivers.iter().chain(&self.traffic);
        let hidden =
            |driver: &Driver| driver.way.url().is_some_and(|url| redaction_tag(url).is_some());
        drivers.find(|(_, driver)| hidden(driver)).map(|(name, _)| name)
    }
}

/// The error for a redacted URL that stands for no known URL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{driver}: {url} refers to no known address; write the full URL")]
pub struct UnknownAddress {
    driver: Name,
    url: String,
}

/// The sources of the real URLs behind redacted ones.
pub struct Secrets<'a> {
    pub config: &'a ClusterConfig,
    /// The rule changes, in which the real URL is looked up when a redacted URL ends in a rule change's id.
    pub rules: &'a BTreeMap<RuleId, RuleChange>,
}

impl Secrets<'_> {
    /// Replaces the redacted URLs in a user's edits with the real URLs.
    ///
    /// # Errors
    /// Fails if a redacted URL refers to no known URL.
    pub fn restore(&self, mut edits: Vec<Edit>) -> Result<Vec<Edit>, UnknownAddress> {
        for edit in &mut edits {
            let Some((was, becomes)) = edit.drivers_mut() else { continue };
            for (name, driver) in was.iter_mut().chain(becomes) {
                let Some(url) = driver.way.url_mut() else { continue };
                let Some(tag) = redaction_tag(url) else { continue };
                let known =
                    self.find_real_url(name, tag).filter(|known| masked(known, tag) == *url);
                let unknown = || UnknownAddress { driver: name.clone(), url: url.clone() };
                *url = known.cloned().ok_or_else(unknown)?;
            }
        }
        Ok(edits)
    }

    fn find_real_url(&self, name: &Name, tag: &str) -> Option<&String> {
        if tag.is_empty() {
            return self.config.driver(name).and_then(|it| it.way.url());
        }
        let (rule, before) = match tag.strip_suffix(OLD_TAG_SUFFIX) {
            Some(rule) => (rule, true),
            None => (tag, false),
        };
        let rule = self.rules.get(&rule.parse::<RuleId>().ok()?)?;
        let RuleDiff::Configuration { edits } = &rule.change else { return None };
        let sides = edits.iter().filter_map(Edit::drivers);
        let mut drivers = sides.map(|(was, becomes)| if before { was } else { becomes });
        drivers.find_map(|drivers| drivers.get(name)).and_then(|it| it.way.url())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::world::{config, webhook_driver};
    use crate::model::notify::{EscalationLevel, Notify};
    use crate::model::rules::RuleState;
    use crate::model::scope::Mode;
    use crate::model::users::{Actor, OperatorId};
    use crate::types::time::{Millis, Stamp};

    fn config_with_webhook(url: &str, after: Millis) -> ClusterConfig {
        let driver = webhook_driver(url);
        let ladder = vec![EscalationLevel { after, ring: vec!["pager".into()] }];
        let drivers = BTreeMap::from([(Name::from("pager"), driver)]);
        ClusterConfig { notify: Notify { drivers, ladder }, ..config(Mode::Approve) }
    }

    fn rule(id: u64, edits: Vec<Edit>) -> RuleChange {
        RuleChange {
            id: RuleId(id),
            change: RuleDiff::Configuration { edits },
            requester: Actor::Person(OperatorId("ana".into())),
            reason: None,
            opened: Stamp::default(),
            expires: None,
            people_needed: 2,
            approvals: Default::default(),
            state: RuleState::Waiting,
            ended: None,
        }
    }

    #[test]
    fn redacted_config_compares_equal_to_its_original() {
        let full = config_with_webhook("https://hooks.example/s3cret", Millis::ZERO);
        let other = config_with_webhook("https://hooks.example/0ther", Millis::ZERO);
        for known in [&full, &full.redacted()] {
            assert_eq!(full.clone().comparable_to(known), *known);
            assert_eq!(full.redacted().comparable_to(known), *known);
        }
        assert_ne!(other.comparable_to(&full), full, "a new token is a change");
    }

    #[test]
    fn redaction_hides_tokens_and_passwords() {
        for (url, shown) in [
            ("https://hooks.example/T0/s3cret", "https://hooks.example/***"),
            ("https://ana:s3cret@hooks.example:8443", "https://hooks.example:8443/***"),
            ("https://hooks.example?token=s3cret", "https://hooks.example/***"),
            ("http://alerts.example:9093", "http://alerts.example:9093"),
            ("file:///etc/cryptorun/pager.url", "file:///etc/cryptorun/pager.url"),
        ] {
            assert_eq!(masked(url, ""), shown);
            assert_eq!(masked(shown, "new"), shown, "redaction is idempotent");
        }
    }

    #[test]
    fn editing_a_redacted_config_keeps_its_secrets() {
        let known = config_with_webhook("https://hooks.example/one", Millis::ZERO);
        let shown = known.redacted();
        assert_eq!(shown.first_redacted_driver(), Some(&Name::from("pager")));
        assert_eq!(known.redacted().edits_to(&shown), Ok(Vec::new()));
        let mut wanted = shown.clone();
        wanted.notify.ladder[0].after = Millis::mins(5);
        let secrets = Secrets { config: &known, rules: &BTreeMap::new() };
        let edits = secrets.restore(shown.edits_to(&wanted).unwrap()).unwrap();
        let mut changed = known.clone();
        edits.iter().for_each(|edit| edit.apply(&mut changed).unwrap());
        assert_eq!(changed, config_with_webhook("https://hooks.example/one", Millis::mins(5)));
    }

    #[test]
    fn changed_secret_is_tagged_and_can_be_reverted() {
        let (one, two) = ("https://hooks.example/one", "https://hooks.example/two");
        let (old, new) =
            (config_with_webhook(one, Millis::ZERO), config_with_webhook(two, Millis::ZERO));
        let edits = old.edits_to(&new).unwrap();
        let redacted_edit = edits[0].redacted();
        let filled = redacted_edit.clone().with_addresses_of(&new);
        let secrets = Secrets { config: &old, rules: &BTreeMap::new() };
        assert_eq!(
            secrets.restore(vec![filled]).as_ref(),
            Ok(&edits),
            "new URLs come from the desired configuration"
        );
        let description = redacted_edit.to_string();
        assert!(
            description.contains("/*** → ") && description.contains("/***new"),
            "{description}"
        );
        let rules = BTreeMap::from([(RuleId(7), rule(7, edits.clone()))]);
        let RuleDiff::Configuration { edits: seen } = rules[&RuleId(7)].change.redacted(RuleId(7))
        else {
            panic!("expected a configuration change")
        };
        let text = seen[0].to_string();
        assert!(text.contains("/***R-7.was") && !text.contains("/one") && !text.contains("/two"));
        let back: Vec<Edit> = seen.into_iter().map(Edit::inverse).collect();
        let secrets = Secrets { config: &new, rules: &rules };
        assert_eq!(secrets.restore(back), Ok(edits.into_iter().map(Edit::inverse).collect()));
        let unknown = new
            .redacted()
            .edits_to(&config_with_webhook("https://other.example/***", Millis::ZERO))
            .unwrap();
        assert!(secrets.restore(unknown).unwrap_err().to_string().contains("write the full URL"));
    }
}

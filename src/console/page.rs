//! The address of a page: a view and its query.

use cryptorun_view::client::query;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ViewKind {
    Overview,
    Market,
    Approvals,
    Promotion,
    Data,
    Audit,
}

impl ViewKind {
    pub const ALL: [Self; 6] =
        [Self::Overview, Self::Market, Self::Approvals, Self::Promotion, Self::Data, Self::Audit];

    /// Returns the view's URL path after the access token. All links are relative, so pages never contain the token.
    pub fn path(self) -> &'static str {
        match self {
            Self::Overview => "",
            Self::Market => "market",
            Self::Approvals => "approvals",
            Self::Promotion => "promotion",
            Self::Data => "data",
            Self::Audit => "audit",
        }
    }

    pub fn title(self) -> &'static str {
        match self {
            Self::Overview => "Overview",
            Self::Market => "Market",
            Self::Approvals => "Approvals",
            Self::Promotion => "Promotions",
            Self::Data => "Data",
            Self::Audit => "Audit",
        }
    }
}

#[derive(Clone, Debug)]
pub struct PageAddress {
    pub view: ViewKind,
    pub query: BTreeMap<String, String>,
}

impl PageAddress {
    pub fn new(view: ViewKind) -> Self {
        Self { view, query: BTreeMap::new() }
    }

    /// Returns a parameter without surrounding spaces; an empty one counts as absent.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.query.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
    }

    pub fn with(&self, name: &str, value: impl ToString) -> Self {
        let mut page = self.clone();
        page.query.insert(name.to_owned(), value.to_string());
        page
    }

    pub fn link(&self) -> String {
        self.link_at(self.view.path())
    }

    /// Returns a link with this page's query.
    pub fn link_at(&self, path: &str) -> String {
        let given = self.query.iter().filter(|(_, value)| !value.is_empty());
        let pairs: Vec<String> =
            given.map(|(name, value)| format!("{}={}", query(name), query(value))).collect();
        let separator = if pairs.is_empty() { "" } else { "?" };
        format!("./{path}{separator}{}", pairs.join("&"))
    }
}

//! Data that is read only while a page shows it.

pub mod audit;
pub mod market;
pub mod promotions;

#[derive(Default)]
pub struct PageSources {
    pub audit: audit::AuditSource,
    pub market: market::MarketSource,
    pub promotions: promotions::PromotionSource,
}

//! A shop with carts, orders and a read model. With fallback regions in its client, it survives the loss of its own.

use std::sync::Arc;
use std::time::Duration;

use anabranch_client::{Client, Event, Operation, Regions, event};
use anyhow::Result;
use parking_lot::Mutex;
use serde_json::Value as Json;

/// A second region holds each write before the customer gets an answer.
const SAFELY: Regions = Regions(2);
const WITHIN: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub struct Shop {
    client: Client,
    sales: Arc<Mutex<Vec<(String, Json)>>>,
}

impl Shop {
    pub async fn open(client: Client) -> Result<Self> {
        client.define(r#"{"category":"cart","version":1,"fields":{"items":"pn-counter"}}"#).await?;
        let shop = Self { client, sales: Arc::default() };
        tokio::spawn(shop.clone().project());
        Ok(shop)
    }

    pub async fn add(&self, customer: &str, items: i64) -> Result<()> {
        let cart = self.client.aggregate(format!("cart-{customer}"));
        cart.operate([Operation::increment("items", items)]).acknowledge(SAFELY, WITHIN).await?;
        Ok(())
    }

    /// Orders the cart. Returns false if it was ordered before.
    pub async fn order(&self, customer: &str) -> Result<bool> {
        let cart = self.client.aggregate(format!("cart-{customer}")).get().await?;
        let placed = event("Placed").json(&cart.value)?;
        let decide =
            |history: &[Event]| if history.is_empty() { vec![placed.clone()] } else { vec![] };
        let update = self.client.update(format!("order-{customer}"), decide);
        Ok(update.expect_elsewhere(true).acknowledge(SAFELY, WITHIN).await?.is_some())
    }

    pub fn report(&self) -> Vec<(String, Json)> {
        self.sales.lock().clone()
    }

    async fn project(self) -> Result<()> {
        let mut orders = self.client.subscribe_category("order").start();
        while let Some(order) = orders.next_event().await.transpose()? {
            let items = order.json::<Json>()?["items"].take();
            self.sales.lock().push((order.stream, items));
        }
        Ok(())
    }
}

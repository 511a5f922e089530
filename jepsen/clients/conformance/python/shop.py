"""A shop with carts, orders and a read model. With fallback regions in its client, it survives the loss of its own."""
import asyncio

from anabranch import AsyncClient, Event, NewEvent, event

# A second region holds each write before the customer gets an answer.
SAFELY = {"regions": 2, "regions_within": 60}


class Shop:
    def __init__(self, client: AsyncClient) -> None:
        self.client = client
        self.sales: list[tuple[str, int]] = []

    async def open(self) -> None:
        await self.client.define({"category": "cart", "version": 1, "fields": {"items": "pn-counter"}})
        self.projection = asyncio.create_task(self.project())

    async def add(self, customer: str, items: int) -> None:
        await self.client.operate(f"cart-{customer}", [{"field": "items", "do": "increment", "by": items}], **SAFELY)

    async def order(self, customer: str) -> bool:
        """Orders the cart. Returns false if it was ordered before."""
        cart = await self.client.aggregate(f"cart-{customer}")
        stream = f"order-{customer}"

        def decide(history: list[Event]) -> list[NewEvent]:
            return [] if history else [event(stream, "Placed", cart.value)]

        return await self.client.update(stream, decide, expect_elsewhere=True, **SAFELY) is not None

    def report(self) -> list[tuple[str, int]]:
        return self.sales

    async def project(self) -> None:
        async for batch in self.client.follow(category="order"):
            self.sales += [(each.stream, each.json()["items"]) for each in batch.events]

// A shop with carts, orders and a read model. With fallback regions in its client, it survives the loss of its own.
import { type Client, type Decide, event } from "anabranch";

/** A second region holds each write before the customer gets an answer. */
const SAFELY = { regions: 2, regionsWithinMs: 60_000 };

export class Shop {
  private readonly sales: [string, number][] = [];
  private failure?: unknown;

  constructor(private client: Client) {}

  async open(): Promise<void> {
    await this.client.define({ category: "cart", version: 1, fields: { items: "pn-counter" } });
    this.project().catch((error: unknown) => (this.failure = error));
  }

  async add(customer: string, items: number): Promise<void> {
    await this.client.operate(`cart-${customer}`, [{ field: "items", do: "increment", by: items }], SAFELY);
  }

  /** Orders the cart. Returns false if it was ordered before. */
  async order(customer: string): Promise<boolean> {
    const cart = await this.client.aggregate(`cart-${customer}`);
    const stream = `order-${customer}`;
    const decide: Decide = (history) => (history.length > 0 ? [] : [event(stream, "Placed", cart.value)]);
    return (await this.client.update(stream, decide, { expectElsewhere: true, ...SAFELY })) !== null;
  }

  report(): [string, number][] {
    if (this.failure) throw this.failure;
    return this.sales;
  }

  private async project(): Promise<void> {
    for await (const batch of this.client.follow({ category: "order" })) {
      for (const each of batch.events) this.sales.push([each.stream, (each.json() as { items: number }).items]);
    }
  }
}

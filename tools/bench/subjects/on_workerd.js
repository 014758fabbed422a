// The workloads of entities.py as Durable Objects. The output gate holds each reply until its writes have committed.
import { DurableObject } from "cloudflare:workers";

const ITEMS = 2000;

export class Counter extends DurableObject {
  add({ by }) {
    const count = this.get() + by;
    this.ctx.storage.kv.put("count", count);
    return count;
  }

  get() {
    return this.ctx.storage.kv.get("count") ?? 0;
  }
}

export class Catalogue extends DurableObject {
  fill() {
    for (let item = 0; item < ITEMS; item++) this.ctx.storage.kv.put(String(item), "0".padStart(64));
  }

  change({ number }) {
    this.ctx.storage.kv.put(String(number % ITEMS), String(number).padStart(64));
  }

  get({ number }) {
    return this.ctx.storage.kv.get(String(number % ITEMS));
  }
}

export class Front extends DurableObject {
  async relay(body, key) {
    return await this.env.Counter.getByName(key).add(body);
  }
}

export default {
  async fetch(request, env) {
    const [type, key, handler] = request.url.split("/").slice(3);
    const result = await env[type].getByName(key)[handler](await request.json(), key);
    return new Response(JSON.stringify(result ?? null));
  },
};

// The workloads of entities.py as Durable Objects. The output gate holds each reply until its writes have committed.
import { DurableObject } from "cloudflare:workers";

const ITEMS = 2000;
const LINES = 20;
const TITLE = "Darjeeling, first flush, loose leaves, 250 g";
const USERS = new Map([["Bearer tulip", "ann"]]);

const item = (number) => String(number % ITEMS).padStart(4, "0");
const newLine = (line) => ({ article: `tea-${item(line)}`, title: TITLE, count: 1, price: 2.5 });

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

export class Cart extends DurableObject {
  fill() {
    const lines = Array.from({ length: LINES }, (_, line) => newLine(line));
    this.ctx.storage.kv.put("lines", lines);
  }

  add({ by }) {
    const lines = this.ctx.storage.kv.get("lines");
    lines[0].count += by;
    this.ctx.storage.kv.put("lines", lines);
    return lines[0].count;
  }

  get() {
    return this.ctx.storage.kv.get("lines")[0].count;
  }
}

export class Catalogue extends DurableObject {
  fill() {
    for (let number = 0; number < ITEMS; number++) this.ctx.storage.kv.put(item(number), "1".padStart(64));
  }

  change({ number }) {
    this.ctx.storage.kv.put(item(number), String(number).padStart(64));
  }

  update({ number }) {
    const key = item(number);
    this.ctx.storage.kv.put(key, String(Number(this.ctx.storage.kv.get(key)) + 1).padStart(64));
  }

  get({ number }) {
    return this.ctx.storage.kv.get(item(number));
  }
}

export class Front extends DurableObject {
  async relay(body, key) {
    return await this.env.Counter.getByName(key).add(body);
  }
}

export default {
  async fetch(request, env) {
    if (env.VARIANT === "hook" && !USERS.has(request.headers.get("Authorization"))) {
      return new Response("please log in", { status: 403 });
    }
    const [type, key, handler] = request.url.split("/").slice(3);
    const result = await env[type].getByName(key)[handler](await request.json(), key);
    return new Response(JSON.stringify(result ?? null));
  },
};

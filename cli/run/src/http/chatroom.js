// Calls, finds and follows entities from a web page. The gateway serves this as /chatroom.js, and
// docs/entities/http.md has an example. An error has the gateway's `code` and `message`. Numbers are
// JavaScript's, so integers above 2 ** 53 lose digits.
//
// A browser opens only six connections to a server, so all tabs share their event stream. The tab
// that holds a lock is the *leader*: it reads the stream, and passes each event on. Each tab keeps
// its own positions, and listens only to the leader that it has told them. So when the leader
// closes, the next one continues without a gap or a repetition.

const GATEWAY = new URL(".", import.meta.url);
const RETRY_MS = 1000;
// A gateway sends something every 10 s, and answers within a minute by default.
const SILENCE_MS = 70_000;
// What fits into one request.
const MAX_ENTITIES = 128;
const MAX_QUERY = 24_000;
// A longer query goes into the body, since proxies refuse long URLs.
const MAX_URL_QUERY = 2000;

const randomId = () => crypto.getRandomValues(new Uint32Array(4)).join("-");
const pause = () => new Promise((resolve) => setTimeout(resolve, RETRY_MS));
const isTransient = (status) => [502, 503, 504].includes(status);
const toError = ({ code, message }) => Object.assign(new Error(message), { code });

// Returns the error object in a response. A proxy's errors have none.
function failureOf(response) {
  return response.json().catch(() => ({ code: "failed", message: `the status is ${response.status}` }));
}

// Repeats a request through outages, and returns its JSON.
async function request(path, init, { signal, onRetry }) {
  const url = new URL(path, GATEWAY);
  for (;;) {
    const response = await fetch(url, { ...init, signal, credentials: "include" }).catch(() => null);
    if (response && !response.ok && !isTransient(response.status)) throw toError(await failureOf(response));
    const text = response?.ok && (await response.text().catch(() => null));
    if (text) return JSON.parse(text);
    signal?.throwIfAborted();
    onRetry?.();
    await pause();
  }
}

async function openStream(query, init) {
  if (query.length > MAX_URL_QUERY) {
    const response = await fetch(new URL("events", GATEWAY), { ...init, method: "POST", body: query });
    // During an upgrade, the request may reach a gateway that knows only GET.
    if (response.status !== 404) return response;
  }
  return fetch(new URL(`events?${query}`, GATEWAY), init);
}

function parseBlock(block) {
  const [type, id, data] = ["event", "id", "data"].map((name) => block.match(`(?:^|\n)${name}: ([^\n]*)`)?.[1]);
  return { type, id, data: data && JSON.parse(data) };
}

/**
 * Calls a handler, and returns its result. During an outage, it tries again each second. The options:
 * - `headers`: further headers, such as `Authorization`. Cookies are always sent.
 * - `onRetry`: is called before each repetition.
 * - `signal`: an `AbortSignal` that gives up.
 * - `idempotencyKey`: replaces the random one that makes all attempts one call.
 */
export async function call(type, key, handler, args = {}, options = {}) {
  const headers = new Headers(options.headers);
  headers.set("Content-Type", "application/json");
  headers.set("Idempotency-Key", options.idempotencyKey ?? headers.get("Idempotency-Key") ?? randomId());
  const path = [type, key, handler].map(encodeURIComponent).join("/");
  return request(path, { method: "POST", headers, body: JSON.stringify(args) }, options);
}

/**
 * Returns a page of the keys that meet the conditions, as `{ keys, next }`. The options are `headers`,
 * `onRetry` and `signal`, as for `call`.
 */
export async function find(type, conditions = {}, options = {}) {
  const query = new URLSearchParams();
  for (const [name, condition] of Object.entries(conditions)) {
    const values = [condition].flat();
    // No key equals one of no values, but without the condition all would be found.
    if (values.length === 0) return { keys: [], next: null };
    for (const value of values) {
      if (value === undefined || (value === null && name === "after")) continue;
      query.append(value === null ? `${name}.is` : name, value instanceof Date ? value.toISOString() : value);
    }
  }
  return request(`${encodeURIComponent(type)}?${query}`, { headers: new Headers(options.headers) }, options);
}

/**
 * Passes each event of an entity to `onEvent`, with its id. Returns a function that stops this. The options:
 * - `after`: "now", an event's id, or by default 0 for the oldest retained event.
 * - `headers`: as for `call`. Subscriptions with the same headers share a connection for each 128 entities.
 * - `onStatus`: gets "connected" or "reconnecting". After "now", read the state once it is connected.
 * - `onError`: gets the error that has ended the subscription, such as `forbidden` or `expired`.
 */
export function subscribe(type, key, onEvent, { after = 0, headers, onStatus, onError = reportError } = {}) {
  // Only subscriptions with the same credentials can share a stream.
  const pairs = [...new Headers(headers)];
  const name = JSON.stringify([GATEWAY, pairs]);
  if (!tabs.has(name)) tabs.set(name, new Tab(name, pairs));
  // With `@`, ids name their history, so that no gap goes unnoticed.
  const position = String(after).includes("@") ? after : `${after}@`;
  const entity = `${type}/${key}`;
  // A wrong name or position would fail the stream of all.
  const isName = (text) => /^\P{Cc}+$/u.test(text) && new Blob([text]).size <= 256;
  if (![type, key].every(isName) || !/^(now@|\d+@[\w.-]*)$/.test(position)) {
    throw toError({ code: "invalid", message: `${entity} after ${after}: expected a type, a key and an event's id` });
  }
  return tabs.get(name).add({ entity, position, onEvent, onStatus, onError });
}

const tabs = new Map();

// This tab's subscriptions with the same headers.
class Tab {
  id = randomId();
  subscriptions = new Map();
  // The id of the leading tab, and its part if that is this one.
  leaderId = null;
  leader = null;

  constructor(name, headers) {
    const lead = () => {
      this.leader = new Leader(headers, (message) => this.post({ ...message, from: this.id }));
      this.leader.announce();
    };
    // Browsers have locks only for HTTPS and localhost. Elsewhere each tab leads itself.
    if (!navigator.locks) {
      lead();
      return;
    }
    const hold = (lock, then) => navigator.locks.request(lock, () => new Promise(then));
    // Others learn from the release of this lock that the tab has closed.
    hold(this.id, () => {
      this.channel = new BroadcastChannel(name);
      this.channel.onmessage = ({ data }) => this.receive(data);
      this.post({ kind: "hello" });
      hold(name, lead);
    });
  }

  post(message) {
    this.channel?.postMessage(message);
    // Each subscriber gets a copy of its own.
    queueMicrotask(() => this.receive(structuredClone(message)));
  }

  add(subscription) {
    const id = randomId();
    this.subscriptions.set(id, subscription);
    this.report();
    return () => this.subscriptions.delete(id) && this.report();
  }

  // Tells the leader what this tab wants, once for all changes that are made together.
  report() {
    this.reporting ??= Promise.resolve().then(() => {
      this.reporting = null;
      const wanted = [...this.subscriptions].map(([id, { entity, position }]) => [id, { entity, position }]);
      if (this.leaderId) this.post({ kind: "want", from: this.id, to: this.leaderId, wanted });
    });
  }

  receive(message) {
    const { kind, from, to } = message;
    if (kind === "hello") this.leader?.announce();
    if (kind === "want" && to === this.id) this.leader.want(from, new Map(message.wanted));
    if (kind === "leader" && from !== this.leaderId) {
      this.leaderId = from;
      this.report();
    }
    if (kind === "news" && from === this.leaderId) message.ids.forEach((id) => this.deliver(id, message));
  }

  deliver(id, { position, status, event, failure }) {
    const subscription = this.subscriptions.get(id);
    if (!subscription) return;
    subscription.position = position ?? subscription.position;
    try {
      if (failure) {
        this.subscriptions.delete(id);
        this.report();
        subscription.onError.call(null, toError(failure));
      } else if (!status) {
        subscription.onEvent(event, position);
      } else if (status !== subscription.status) {
        subscription.status = status;
        subscription.onStatus?.(status);
      }
    } catch (error) {
      reportError(error);
    }
  }
}

// Reads the events for all tabs.
class Leader {
  // The subscriptions of each tab, by their ids.
  tabs = new Map();
  reading = new AbortController();

  constructor(headers, post) {
    this.headers = headers;
    this.post = post;
  }

  announce() {
    this.post({ kind: "leader" });
  }

  want(tab, wanted) {
    if (!this.tabs.has(tab)) navigator.locks?.request(tab, () => this.want(tab, new Map()));
    // The positions that the tab has told may be behind the events that are on their way to it.
    for (const [id, known] of this.tabs.get(tab) ?? []) if (wanted.has(id)) wanted.set(id, known);
    this.tabs.set(tab, wanted);
    this.restart();
  }

  restart() {
    this.reading.abort();
    this.reading = new AbortController();
    // Subscriptions at the same position of one entity are one feed.
    const feeds = new Map();
    for (const [id, subscription] of [...this.tabs.values()].flatMap((wanted) => [...wanted])) {
      if (subscription.failure) continue;
      const query = `entity=${encodeURIComponent(subscription.entity.toWellFormed())}`;
      const name = `${query}&${subscription.position}`;
      if (!feeds.has(name)) feeds.set(name, { query, members: new Map(), state: subscription });
      feeds.get(name).members.set(id, subscription);
    }
    const streams = [];
    let room = 0;
    for (const [name, feed] of feeds) {
      if (room < name.length || streams.at(-1).length === MAX_ENTITIES) {
        streams.push([]);
        room = MAX_QUERY;
      }
      streams.at(-1).push(feed);
      room -= name.length;
    }
    for (const stream of streams) this.follow(stream, this.reading.signal);
  }

  tell({ members }, news) {
    const { position, failure } = news;
    for (const member of members.values()) Object.assign(member, position && { position }, { failure });
    this.post({ kind: "news", ids: [...members.keys()], ...news });
  }

  async follow(feeds, signal) {
    while (feeds.length > 0 && !signal.aborted) {
      // A broken connection is like the end of the stream.
      const needsRenewal = await this.read(feeds, signal).catch(() => null);
      if (signal.aborted) return;
      feeds = feeds.filter((feed) => !feed.state.failure);
      if (needsRenewal) continue;
      for (const feed of feeds) this.tell(feed, { status: "reconnecting" });
      await pause();
    }
  }

  // Reads one stream. Returns true if the hook no longer admits its request. That has the cookies of
  // its start, which may have been renewed since, so only the refusal of a new request is final.
  async read(feeds, signal) {
    const after = feeds.map((feed) => feed.state.position).join(",");
    const query = `${feeds.map((feed) => feed.query).join("&")}&after=${after}`;
    const silent = new AbortController();
    let timer = setTimeout(() => silent.abort(), SILENCE_MS);
    const init = { headers: this.headers, credentials: "include", signal: AbortSignal.any([signal, silent.signal]) };
    const response = await openStream(query, init);
    if (!response.ok) {
      const failure = await failureOf(response);
      if (response.status < 500 && !signal.aborted) for (const feed of feeds) this.tell(feed, { failure });
      return false;
    }
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let isOpen = false;
    for (let rest = "", chunk; !(chunk = await reader.read()).done && !signal.aborted; ) {
      clearTimeout(timer);
      timer = setTimeout(() => silent.abort(), SILENCE_MS);
      const blocks = (rest + chunk.value).split("\n\n");
      rest = blocks.pop();
      for (const block of blocks.map(parseBlock)) {
        if (isOpen && block.type === "ended" && block.data.code === "forbidden") {
          await reader.cancel();
          return true;
        }
        // What is refused from the start comes before the first id.
        if (block.id) isOpen = true;
        this.handle(feeds, block);
      }
    }
    return false;
  }

  handle(feeds, { type, id, data }) {
    if (type === "ended") {
      const { index, ...failure } = data;
      this.tell(feeds[index], { failure });
    } else if (id && data) {
      const { index, id: position, event } = data;
      this.tell(feeds[index], { position, event });
    } else if (id) {
      for (const [index, position] of id.split(",").entries()) {
        if (!feeds[index].state.failure) this.tell(feeds[index], { position, status: "connected" });
      }
    }
  }
}

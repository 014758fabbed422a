using Workerd = import "/workerd/workerd.capnp";

const config :Workerd.Config = (
  services = [
    (name = "main", worker = .worker),
    (name = "disk", disk = (path = "state", writable = true)),
    (name = "internet", network = (allow = [])),
  ],
  sockets = [(name = "http", address = "127.0.0.1:8080", http = (), service = "main")],
);

const worker :Workerd.Worker = (
  compatibilityDate = "2025-01-01",
  modules = [(name = "on_workerd.js", esModule = embed "on_workerd.js")],
  durableObjectNamespaces = [
    (className = "Counter", uniqueKey = "counter", enableSql = true, preventEviction = true),
    (className = "Cart", uniqueKey = "cart", enableSql = true, preventEviction = true),
    (className = "Catalogue", uniqueKey = "catalogue", enableSql = true, preventEviction = true),
    (className = "Front", uniqueKey = "front", enableSql = true, preventEviction = true),
  ],
  durableObjectStorage = (localDisk = "disk"),
  bindings = [
    (name = "VARIANT", fromEnvironment = "BENCH_VARIANT"),
    (name = "Counter", durableObjectNamespace = "Counter"),
    (name = "Cart", durableObjectNamespace = "Cart"),
    (name = "Catalogue", durableObjectNamespace = "Catalogue"),
    (name = "Front", durableObjectNamespace = "Front"),
  ],
);

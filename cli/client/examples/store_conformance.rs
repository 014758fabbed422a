//! Lets the conformance suite in tests/store call this library: `store_conformance SERVERS [AGENT]`.
//!
//! Each line of input is a command of the store, and each line of output its reply. All words are in
//! hexadecimal.

use chatroom_client::{Config, Error, Lease, Lock, Store, Txn};
use std::collections::BTreeMap;
use std::time::Duration;
use std::{env, io, thread};

type Reply = Vec<Vec<u8>>;

fn number(word: &[u8]) -> u64 {
    String::from_utf8_lossy(word).parse().expect("a number")
}

fn millis(word: &[u8]) -> Duration {
    Duration::from_millis(number(word))
}

fn word(text: impl ToString) -> Vec<u8> {
    text.to_string().into_bytes()
}

fn verdict(is_done: bool) -> Reply {
    vec![word(if is_done { "ok" } else { "differs" })]
}

fn revision(revision: Option<u64>) -> Reply {
    revision.map_or(verdict(false), |number| {
        vec![word("revision"), word(number)]
    })
}

fn transaction(mut steps: &[&[u8]]) -> Txn {
    let mut txn = Txn::new();
    loop {
        (txn, steps) = match steps {
            [] => return txn,
            [b"is", key, value, rest @ ..] => (txn.if_equal(key, value), rest),
            [b"absent", key, rest @ ..] => (txn.if_absent(key), rest),
            [b"rev", key, at, rest @ ..] => (txn.if_revision(key, number(at)), rest),
            [b"put", key, value, rest @ ..] => (txn.put(key, value), rest),
            [b"ttl", ttl, key, value, rest @ ..] => {
                (txn.put_with_ttl(key, value, millis(ttl)), rest)
            }
            [b"hold", id, key, value, rest @ ..] => (txn.hold(Lease(number(id)), key, value), rest),
            [b"delete", key, rest @ ..] => (txn.delete(key), rest),
            _ => panic!("{steps:?}: expected a step"),
        };
    }
}

/// Creates each key on a thread of its own. Returns whether all were new.
fn create_all(store: &Store, keys: &[&[u8]]) -> Result<bool, Error> {
    thread::scope(|scope| {
        let spawn = |key| scope.spawn(move || store.clone().create(key, "new"));
        let threads: Vec<_> = keys.iter().map(spawn).collect();
        let mut outcomes = threads
            .into_iter()
            .map(|thread| thread.join().expect("no panic"));
        outcomes.try_fold(true, |all, created| Ok(created? && all))
    })
}

fn execute(
    store: &mut Store,
    locks: &mut BTreeMap<u64, Lock>,
    command: &[&[u8]],
) -> Result<Reply, Error> {
    let ok = |()| verdict(true);
    let none = vec![word("none")];
    Ok(match *command {
        [b"get", key] => store
            .get(key)?
            .map_or(none, |value| vec![word("value"), value]),
        [b"stat", key] => store.stat(key)?.map_or(none, |stat| {
            vec![word("stat"), word(stat.revision), stat.value]
        }),
        [b"put", key, value] => store.put(key, value).map(ok)?,
        [b"ttl", ttl, key, value] => store.put_with_ttl(key, value, millis(ttl)).map(ok)?,
        [b"create", key, value] => verdict(store.create(key, value)?),
        [b"create-all", ref keys @ ..] => verdict(create_all(store, keys)?),
        [b"cas", key, old, new] => verdict(store.cas(key, old, new)?),
        [b"cad", key, old] => verdict(store.delete_if(key, old)?),
        [b"delete", key] => vec![word(if store.delete(key)? { "ok" } else { "none" })],
        [b"txn", ref steps @ ..] => verdict(store.txn(&transaction(steps))?),
        [b"commit", ref steps @ ..] => revision(store.commit(&transaction(steps))?),
        [b"lease", ttl] => vec![word("lease"), word(store.lease(millis(ttl))?.0)],
        [b"hold", id, key, value] => store.hold(Lease(number(id)), key, value).map(ok)?,
        [b"renew", id] => store.renew(Lease(number(id))).map(ok)?,
        [b"revoke", id] => store.revoke(Lease(number(id))).map(ok)?,
        [b"revision"] => revision(Some(store.revision()?)),
        [b"try-lock", key, ttl] => {
            let lock = store.try_lock(key, millis(ttl))?;
            let token = lock.as_ref().map(Lock::token);
            locks.extend(token.zip(lock));
            revision(token)
        }
        [b"renew-lock", token] => verdict(store.renew_lock(&locks[&number(token)])?),
        [b"unlock", token] => verdict(store.unlock(&locks[&number(token)])?),
        [b"scan", prefix] => {
            let mut reply = vec![word("pairs")];
            for pair in store.scan(prefix) {
                reply.extend(<[_; 2]>::from(pair?));
            }
            reply
        }
        [b"watch", after, prefix, count] => {
            let mut reply = vec![word("changes")];
            for change in store
                .watch(prefix, number(after))
                .take(number(count) as usize)
            {
                let change = change?;
                let kind = change.value.as_ref().map_or("delete", |_| "put");
                reply.extend([word(change.revision), word(kind), change.key]);
                reply.extend(change.value);
            }
            reply
        }
        _ => panic!("{command:?}: expected a command"),
    })
}

fn decode(hex: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&hex[2 * at..2 * at + 2], 16).expect("hexadecimal");
    (0..hex.len() / 2).map(byte).collect()
}

fn encode(bytes: Vec<u8>) -> String {
    let digits = bytes.into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}

fn main() -> Result<(), Error> {
    let servers = env::args().nth(1).unwrap_or_default();
    let config = Config::new(servers.split(','))?.timeout(Duration::from_secs(30));
    let mut store = match env::args().nth(2) {
        Some(agent) => Store::with_agent(config, &agent)?,
        None => Store::new(config),
    };
    let mut locks = BTreeMap::new();
    for line in io::stdin().lines() {
        let words: Vec<_> = line?.split(' ').map(decode).collect();
        let words: Vec<_> = words.iter().map(Vec::as_slice).collect();
        let reply = execute(&mut store, &mut locks, &words).unwrap_or_else(|error| {
            vec![word("error"), word(error.code.name()), word(error.message)]
        });
        println!(
            "{}",
            reply.into_iter().map(encode).collect::<Vec<_>>().join(" ")
        );
    }
    Ok(())
}

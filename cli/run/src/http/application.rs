//! What the gateway knows of the application, and its questions to the application's *hook*, which
//! admits a request by naming its caller.
//!
//! Nothing is admitted by default: not before the manifest is known, not if the hook gives no
//! answer, and not if new code has lost the hook.

use crate::http::metrics::Metrics;
use crate::http::response::Failure;
use chatroom_client::entities::Code;
use chatroom_entity_protocol::limits::MAX_NAME;
use chatroom_entity_protocol::{self as protocol, Outcome};
use chatroom_manifest::Manifest;
use hyper::HeaderMap;
use hyper::header::COOKIE;
use prometheus_client::collector::Collector;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;

/// The most open questions. Further ones wait for their turn.
const MAX_QUESTIONS: usize = 1024;
/// A question counts once more for each this many bytes.
const QUESTION_SIZE: usize = 16 << 10;

/// The application behind a gateway. Clones share it.
#[derive(Clone)]
pub struct Application {
    state: Arc<Mutex<State>>,
    ask: Arc<dyn Fn(String, Reply) + Send + Sync>,
    room: Arc<Semaphore>,
    pub(crate) metrics: Arc<Metrics>,
}

#[derive(Debug, Default)]
struct State {
    manifest: Option<Arc<Manifest>>,
    /// Whether earlier code had a hook, or the gateway's address is safe only with one.
    needs_hook: bool,
}

/// Takes the hook's answer to one question. Dropping it says that the hook could not decide.
#[derive(Debug)]
pub struct Reply {
    sender: oneshot::Sender<Result<String, Failure>>,
    /// Held here, so that clients who ask and leave can't pile up questions.
    _room: OwnedSemaphorePermit,
}

/// What a request asks for.
#[derive(Clone, Copy)]
pub(crate) enum Action<'a> {
    Call {
        handler: &'a str,
        arguments: &'a str,
        /// As the client has sent it, which is what a signature covers.
        body: &'a str,
    },
    Result,
    Events,
    /// With the JSON object of the fields that must equal one value.
    Find(&'a str),
}

/// A request, as the hook gets it.
pub(crate) struct Question<'a> {
    pub(crate) action: Action<'a>,
    pub(crate) entity_type: &'a str,
    pub(crate) key: &'a str,
    pub(crate) headers: &'a HeaderMap,
}

impl Application {
    /// Creates an application whose manifest is not known yet. `ask` gets the arguments of each
    /// task for the hook. It runs on the gateway's thread, and must not block.
    pub fn new(ask: impl Fn(String, Reply) + Send + Sync + 'static) -> Self {
        Self {
            state: Arc::default(),
            ask: Arc::new(ask),
            room: Arc::new(Semaphore::new(MAX_QUESTIONS)),
            metrics: Arc::default(),
        }
    }

    /// Returns the metrics of its gateway.
    #[must_use]
    pub fn collector(&self) -> Box<dyn Collector> {
        Box::new(Arc::clone(&self.metrics))
    }

    /// Tells what the current code declares.
    pub fn set_manifest(&self, manifest: Arc<Manifest>) {
        let mut state = self.state();
        state.needs_hook |= manifest.authorizes;
        state.manifest = Some(manifest);
    }

    /// Refuses all requests from now on while the code has no hook. Returns whether it may have one.
    pub(crate) fn demand_hook(&self) -> bool {
        let mut state = self.state();
        state.needs_hook = true;
        state
            .manifest
            .as_ref()
            .is_none_or(|manifest| manifest.authorizes)
    }

    /// Returns whether requests may come from strangers.
    pub(crate) fn needs_hook(&self) -> bool {
        self.state().needs_hook
    }

    /// Returns the manifest, unless the gateway must not serve entities now.
    pub(crate) fn manifest(&self) -> Result<Arc<Manifest>, Failure> {
        let state = self.state();
        let reason = match &state.manifest {
            None => "the application has not started yet",
            Some(manifest) if state.needs_hook && !manifest.authorizes => {
                "the application has lost its hook"
            }
            Some(manifest) => return Ok(Arc::clone(manifest)),
        };
        Err(Failure::new(Code::Unavailable, reason))
    }

    /// Returns the caller of a request that may go on, which is empty if there is no hook.
    pub(crate) async fn admit(
        &self,
        question: Question<'_>,
        limit: Duration,
    ) -> Result<String, Failure> {
        let manifest = self.manifest()?;
        // A server would log such a call, and its result would use the background tasks' quota.
        manifest
            .check_has_entities(question.entity_type)
            .map_err(|message| Failure::new(Code::NotFound, message))?;
        if !manifest.authorizes {
            return Ok(String::new());
        }
        let asked = async {
            let json = question.to_json();
            let weight = 1 + json.len() / QUESTION_SIZE;
            let room = Arc::clone(&self.room).acquire_many_owned(weight as u32);
            let _room = room.await.ok()?;
            let (sender, answer) = oneshot::channel();
            (self.ask)(json, Reply { sender, _room });
            answer.await.ok()
        };
        let began = Instant::now();
        let answer = timeout(limit, asked).await.ok().flatten();
        let waited = began.elapsed().as_secs_f64();
        self.metrics.hook_durations.observe(waited);
        let silence = || Failure::new(Code::Unavailable, "the application's hook does not answer");
        answer.ok_or_else(silence)?
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Application {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.state.fmt(f)
    }
}

impl Reply {
    /// Returns whether the HTTP client still waits.
    #[must_use]
    pub fn is_wanted(&self) -> bool {
        !self.sender.is_closed()
    }

    /// Passes on what the worker has returned.
    pub fn send(self, outcome: Outcome<'_>) {
        let refusal = |reason| Err(Failure::new(Code::Forbidden, reason));
        const UNEXPLAINED: &str = "the application has not admitted the request";
        let verdict = match outcome {
            Outcome::Ok(json) => match serde_json::from_str::<String>(json) {
                Ok(caller) if protocol::is_name(&caller) => Ok(caller),
                // The value may be a secret.
                _ => {
                    tracing::warn!(
                        "the hook has returned no caller: expected a string of 1 to {MAX_NAME} \
                         bytes without control characters"
                    );
                    refusal(UNEXPLAINED)
                }
            },
            Outcome::Error(protocol::Code::Refused, reason) => refusal(reason),
            Outcome::Error(_, reason) => {
                tracing::info!("the hook has failed: {reason}");
                refusal(UNEXPLAINED)
            }
        };
        let _ = self.sender.send(verdict);
    }
}

impl Question<'_> {
    fn to_json(&self) -> String {
        let (action, handler, arguments, body, equal) = match self.action {
            Action::Call {
                handler,
                arguments,
                body,
            } => ("call", handler, arguments, body, "{}"),
            Action::Result => ("result", "", "{}", "", "{}"),
            Action::Events => ("events", "", "{}", "", "{}"),
            Action::Find(equal) => ("find", "", "{}", "", equal),
        };
        let mut headers: BTreeMap<&str, Cow<'_, str>> = BTreeMap::new();
        for (name, value) in self.headers {
            let value = String::from_utf8_lossy(value.as_bytes());
            let separator = if name == COOKIE { "; " } else { ", " };
            headers
                .entry(name.as_str())
                .and_modify(|earlier| earlier.to_mut().extend([separator, &value]))
                .or_insert(value);
        }
        let headers = serde_json::to_string(&headers).expect("its keys are strings");
        let [entity_type, key, handler, body] = [self.entity_type, self.key, handler, body]
            .map(|text| serde_json::to_string(text).expect("it is a string"));
        // The hook gets the very text that the handler or the index will get.
        format!(
            r#"{{"action":"{action}","type":{entity_type},"key":{key},"handler":{handler},"arguments":{arguments},"where":{equal},"headers":{headers},"body":{body}}}"#
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::poll_once;
    use serde_json::{Value, json};
    use std::sync::mpsc;

    fn with_hook(authorizes: bool) -> Arc<Manifest> {
        Arc::new(Manifest {
            authorizes,
            ..Manifest::default()
        })
    }

    async fn admit(application: &Application) -> Result<String, String> {
        let question = Question {
            action: Action::Events,
            entity_type: "task-a",
            key: "k",
            headers: &HeaderMap::new(),
        };
        let admitted = application.admit(question, Duration::MAX).await;
        admitted.map_err(|failure| format!("{} {}", failure.status.as_u16(), failure.to_json()))
    }

    fn run(test: impl Future<Output = ()>) {
        let test = async {
            test.await;
            Ok(())
        };
        crate::http::block_on(test).unwrap();
    }

    #[test]
    fn only_a_name_admits_and_only_a_refusal_is_explained() {
        for (outcome, expected) in [
            (Outcome::Ok(r#""ann""#), Ok("ann")),
            (Outcome::Ok(r#""""#), Err("not admitted")),
            (Outcome::Ok(r#""a\tb""#), Err("not admitted")),
            (Outcome::Ok("true"), Err("not admitted")),
            (
                Outcome::Error(protocol::Code::Failed, "trace"),
                Err("not admitted"),
            ),
            (
                Outcome::Error(protocol::Code::Refused, "log in"),
                Err("log in"),
            ),
        ] {
            let application = Application::new(move |_, reply| reply.send(outcome));
            application.set_manifest(with_hook(true));
            run(async {
                match (admit(&application).await, expected) {
                    (Ok(caller), Ok(expected)) => assert_eq!(caller, expected),
                    (Err(error), Err(text)) if error.starts_with("403") && error.contains(text) => {
                    }
                    other => panic!("{other:?}"),
                }
            });
        }
    }

    #[test]
    fn the_values_of_a_repeated_header_are_joined() {
        let pairs = [
            ("cookie", "a=1"),
            ("via", "\"x\""),
            ("cookie", "b=2"),
            ("via", "y"),
        ];
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(name, value.parse().unwrap());
        }
        let question = Question {
            action: Action::Events,
            entity_type: "A",
            key: "k",
            headers: &headers,
        };
        let asked: Value = serde_json::from_str(&question.to_json()).unwrap();
        assert_eq!(
            asked["headers"],
            json!({ "cookie": "a=1; b=2", "via": "\"x\", y" })
        );
    }

    #[test]
    fn an_unknown_silent_or_lost_hook_admits_nothing() {
        let application = Application::new(|_, _| ());
        run(async {
            assert!(admit(&application).await.unwrap_err().starts_with("503"));
            application.set_manifest(with_hook(false));
            assert_eq!(admit(&application).await, Ok(String::new()));
            for authorizes in [true, false] {
                application.set_manifest(with_hook(authorizes));
                assert!(admit(&application).await.unwrap_err().starts_with("503"));
            }
        });
    }

    #[test]
    fn the_type_that_keeps_jobs_is_not_served() {
        let options = json!({ "attempts": 1, "timeout": 1, "backoff": 0, "concurrency": 1 });
        for authorizes in [false, true] {
            let application = Application::new(|_, reply| reply.send(Outcome::Ok(r#""ann""#)));
            application.set_manifest(Arc::new(Manifest {
                authorizes,
                tasks: serde_json::from_value(json!({ "a": options })).unwrap(),
                ..Manifest::default()
            }));
            run(async { assert!(admit(&application).await.unwrap_err().starts_with("404")) });
        }
    }

    #[test]
    fn questions_are_bounded_even_if_their_clients_leave() {
        let (sender, asked) = mpsc::channel();
        let application = Application::new(move |_, reply| sender.send(reply).unwrap());
        application.set_manifest(with_hook(true));
        run(async {
            for _ in 0..MAX_QUESTIONS + 5 {
                assert_eq!(poll_once(admit(&application)).await, None);
                tokio::task::yield_now().await;
            }
        });
        let replies: Vec<_> = asked.try_iter().collect();
        assert_eq!(replies.len(), MAX_QUESTIONS);
        assert!(!replies.iter().any(Reply::is_wanted));
    }
}

//! Runs one attempt at a call, in the same way for servers, simulations and unit tests.

use crate::call::Call;
use crate::effect::{self, Effect, plain};
use crate::testing::mocks::Mocks;
use crate::{Context, Entity, Error, ErrorKind, Result, deletion, panics, state};
use std::any::{TypeId, type_name};
use std::backtrace::Backtrace;
use std::collections::BTreeMap;
use std::time::Duration;

/// An application's entity types, by name.
pub(crate) type Types = BTreeMap<&'static str, Type>;

type Run = fn(&Task<'_>, &Types, Option<&mut Mocks>) -> Result<Vec<Effect>>;

pub(crate) struct Type {
    id: TypeId,
    pub(crate) rust_name: &'static str,
    run: Run,
}

impl Type {
    pub(crate) fn of<E: Entity>() -> Self {
        Self {
            id: TypeId::of::<E>(),
            rust_name: type_name::<E>(),
            run: run::<E>,
        }
    }

    pub(crate) fn is<E: Entity>(&self) -> bool {
        self.id == TypeId::of::<E>()
    }
}

/// The fields of a `task` message.
#[derive(Default)]
pub(crate) struct Task<'a> {
    pub(crate) number: &'a str,
    pub(crate) entity_type: &'a str,
    pub(crate) key: &'a str,
    pub(crate) id: &'a str,
    pub(crate) time: Duration,
    pub(crate) origin: &'a str,
    pub(crate) handler: &'a str,
    pub(crate) arguments: &'a str,
    pub(crate) state: &'a str,
    pub(crate) result_code: &'a str,
    pub(crate) result: &'a str,
}

/// A panic or unexpected error, which the application's developer needs to see.
pub(crate) struct Failure {
    pub(crate) summary: String,
    pub(crate) backtrace: Option<Backtrace>,
}

/// Returns the first `N` fields of a message, where the missing ones are empty.
pub(crate) fn fields<const N: usize>(line: &str) -> [&str; N] {
    let mut fields = line.split('\t');
    std::array::from_fn(|_| fields.next().unwrap_or_default())
}

impl<'a> Task<'a> {
    pub(crate) fn parse(line: &'a str) -> Result<Self> {
        let [
            _,
            number,
            entity_type,
            key,
            id,
            time,
            _crashes,
            origin,
            handler,
            arguments,
            state,
            result_code,
            result,
        ] = fields(line);
        let time = time.parse().map(Duration::from_millis);
        let time =
            time.map_err(|_| Error::failed(format!("this task has no time: {}", plain(line))))?;
        Ok(Self {
            number,
            entity_type,
            key,
            id,
            time,
            origin,
            handler,
            arguments,
            state,
            result_code,
            result,
        })
    }

    /// Runs the handler, and returns the `done` or `again` message.
    pub(crate) fn answer(
        &self,
        types: &Types,
        mocks: Option<&mut Mocks>,
    ) -> (String, Option<Failure>) {
        let Self {
            number,
            entity_type,
            key,
            handler,
            ..
        } = self;
        let attempt = panics::catch(|| match types.get(entity_type) {
            Some(Type { run, .. }) => effect::encode(&run(self, types, mocks)?),
            None => Err(Error::retry(format!(
                "this worker has no type {entity_type}"
            ))),
        });
        let (error, location, backtrace) = match attempt {
            Ok(Ok(effects)) => return (format!("done\t{number}{effects}"), None),
            Ok(Err(error)) => (error, String::new(), None),
            Err(panic) => (
                Error::failed(format!("panic: {}", panic.message)),
                panic.location,
                Some(panic.backtrace),
            ),
        };
        let (kind, reason) = (error.kind(), plain(error.reason()));
        if kind == ErrorKind::Retry {
            return (format!("again\t{number}\t{reason}"), None);
        }
        let failure = (kind == ErrorKind::Failed).then(|| Failure {
            summary: format!("{entity_type}({key:?}).{handler} failed{location}: {reason}"),
            backtrace,
        });
        (
            format!("done\t{number}\treturn\t{}\t{reason}", kind.code()),
            failure,
        )
    }

    pub(crate) fn call<E: Entity>(&self) -> Result<E::Call> {
        let arguments = if self.arguments.is_empty() {
            "{}"
        } else {
            self.arguments
        };
        let arguments = serde_json::from_str(arguments).map_err(|error| {
            Error::new(
                ErrorKind::Invalid,
                format!("the arguments are not JSON: {error}"),
            )
        })?;
        let handler = self.handler.to_owned();
        let call = Call { handler, arguments };
        match self.origin {
            "entity" | "timer" => call.decode::<E>(),
            "callback" => call.decode_callback::<E>(&match self.result_code {
                "ok" => Ok(serde_json::from_str(self.result)?),
                code => Err(Error::new(ErrorKind::from_code(code), self.result)),
            }),
            _ => call.decode_public::<E>(),
        }
    }
}

pub(crate) fn run<E: Entity>(
    task: &Task<'_>,
    types: &Types,
    mocks: Option<&mut Mocks>,
) -> Result<Vec<Effect>> {
    let call = task.call::<E>().map_err(|error| match task.origin {
        "client" => error,
        // Newer code may have sent this call, and nobody could repeat it.
        _ => Error::retry(error.reason()),
    })?;
    let (mut entity, original) = panics::catch(|| state::load::<E>(task.state))
        .unwrap_or_else(|panic| {
            Err(Error::failed(format!(
                "panic{}: {}",
                panic.location, panic.message
            )))
        })
        .map_err(|error| Error::retry(format!("can't read the state: {}", error.reason())))?;
    let is_test = mocks.is_some();
    let mut context = Context::new(task, types, mocks);
    let reply = entity.handle(&mut context, call)?;
    if context.deleted {
        deletion::check(task, types, &original, &entity, is_test)?;
    }
    context.finish(reply, || original.save(&entity))
}

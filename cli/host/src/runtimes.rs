//! The runtimes that `--runtime` chooses from: the built-in ones, and the program's own.

use crate::liveness::Monitored;
use crate::observer::Reporter;
use crate::server::AnyServer;
use crate::tls::Secured;
use chatroom_driver::{Addresses, Error, Outcome, Runtime, Stop};
use clap::ValueEnum;
use clap::builder::PossibleValue;
use std::sync::OnceLock;

type Run =
    fn(Monitored<Secured<AnyServer<'_>>>, Addresses, Reporter, &Stop) -> Result<Outcome, Error>;

/// A value of `--runtime`.
#[derive(Clone, Copy, Debug)]
pub struct NamedRuntime {
    /// The runtime's name on the command line, in the log and in the metrics.
    pub name: &'static str,
    help: &'static str,
    pub(crate) has_thread_per_connection: bool,
    pub(crate) run: Run,
}

static BUILT_IN: [NamedRuntime; 2] = [
    NamedRuntime {
        name: "std",
        help: "One thread per busy connection, up to 16",
        has_thread_per_connection: true,
        run: |server, addresses, reporter, stop| {
            chatroom_runtime_std::run(server, addresses, reporter, stop)
        },
    },
    NamedRuntime {
        name: "smol",
        help: "One thread for all connections",
        has_thread_per_connection: false,
        run: |server, addresses, reporter, stop| {
            chatroom_runtime_smol::run_with_deputy(server, addresses, reporter, stop)
        },
    },
];

/// The first is the default. The list is fixed once it has been read.
static RUNTIMES: OnceLock<Vec<NamedRuntime>> = OnceLock::new();

/// Makes `R` the default runtime of this program's servers, and adds `name` to the values of
/// `--runtime`. Call it once, before the `main` function that reads the command line.
///
/// # Panics
/// If a built-in runtime has that name, or the call is too late to take effect.
pub fn set_runtime<R: Runtime>(name: &'static str) {
    assert!(
        BUILT_IN.iter().all(|runtime| runtime.name != name),
        "set_runtime({name:?}): expected a name that no built-in runtime has"
    );
    let own = NamedRuntime {
        name,
        help: "This program's own runtime",
        has_thread_per_connection: false,
        run: |server, addresses, reporter, stop| R::run(server, addresses, reporter, stop),
    };
    let runtimes = [own].into_iter().chain(BUILT_IN).collect();
    assert!(
        RUNTIMES.set(runtimes).is_ok(),
        "set_runtime({name:?}): expected only one call, before the command line is read"
    );
}

impl Default for NamedRuntime {
    fn default() -> Self {
        Self::value_variants()[0]
    }
}

impl ValueEnum for NamedRuntime {
    fn value_variants<'a>() -> &'a [Self] {
        RUNTIMES.get_or_init(|| BUILT_IN.to_vec())
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(PossibleValue::new(self.name).help(self.help))
    }
}

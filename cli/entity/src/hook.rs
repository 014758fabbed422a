//! The hook that authorizes each request to the HTTP gateway.

use crate::call::Call;
use crate::json::Json;
use crate::{Entity, Error, ErrorKind, Map, Result, Value, effect};
use serde::{Deserialize, Deserializer};
use std::collections::BTreeMap;

pub(crate) type Hook = Box<dyn Fn(&Request) -> Result<String> + Send + Sync>;

/// A request to the HTTP gateway, as [the hook](crate::App::authorize) sees it. Fields that do not
/// apply to the action are empty. To test a hook, start from the default value and fill in fields.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Request {
    /// What the client asks for.
    pub action: Action,
    /// The entity's type.
    #[serde(rename = "type")]
    pub entity_type: String,
    /// The entity's key.
    #[serde(deserialize_with = "or_empty")]
    pub key: String,
    /// The handler's name as the client spelled it, which may be a `serde(alias)`.
    #[serde(deserialize_with = "or_empty")]
    pub handler: String,
    /// A call's arguments, which have not been checked.
    #[serde(deserialize_with = "or_empty")]
    pub arguments: Map<String, Value>,
    /// For a `find`, the fields that must equal one specific value, each with that value.
    #[serde(rename = "where", deserialize_with = "or_empty")]
    pub conditions: Map<String, Value>,
    /// The HTTP headers, with names in lower case.
    pub headers: BTreeMap<String, String>,
    /// A call's body byte for byte, which is what a webhook's signature covers.
    pub body: String,
    /// The arguments in the client's order, on which the handler's call may depend.
    #[serde(skip)]
    sent: Option<Json>,
}

/// What a [`Request`] asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Action {
    /// To call a handler.
    #[default]
    Call,
    /// To fetch the result of a call that the client started earlier.
    Result,
    /// To follow an entity's events.
    Events,
    /// To find keys by their indexes.
    Find,
}

fn or_empty<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

impl Request {
    /// Returns the header with this name, ignoring case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        let value = self.headers.get(&name.to_ascii_lowercase());
        value.map(String::as_str)
    }

    /// Returns the first cookie with this name.
    #[must_use]
    pub fn cookie(&self, name: &str) -> Option<&str> {
        let mut cookies = self.header("cookie")?.split(';');
        cookies.find_map(|cookie| cookie.trim().strip_prefix(name)?.strip_prefix('='))
    }

    /// Returns the call, if this request is a valid call to a public handler of `E`.
    #[must_use]
    pub fn call<E: Entity>(&self) -> Option<E::Call> {
        if self.action != Action::Call || self.entity_type != E::NAME {
            return None;
        }
        let arguments = Json::of("the arguments", &self.arguments).ok()?;
        let sent = self.sent.clone().filter(|sent| *sent == arguments);
        let call = Call {
            handler: self.handler.clone(),
            arguments: sent.unwrap_or(arguments),
        };
        call.decode_public::<E>().ok()
    }
}

#[derive(Deserialize)]
struct Sent {
    arguments: Option<Json>,
}

/// Returns the caller.
pub(crate) fn run(hook: &Hook, json: &str) -> Result<Json> {
    let request = Request {
        sent: serde_json::from_str::<Sent>(json)?.arguments,
        ..serde_json::from_str(json)?
    };
    let caller = hook(&request).map_err(|error| {
        if matches!(error.kind(), ErrorKind::Refused | ErrorKind::Retry) {
            return error;
        }
        Error::failed(error.reason())
    })?;
    Ok(Json::Scalar(effect::name("the caller", &caller)?.into()))
}

#[test]
fn the_hook_reads_the_call_that_the_handler_will_get() {
    use crate::{Context, Reply, reply};
    use serde::Serialize;

    #[derive(Default, Serialize, Deserialize)]
    struct Till {}

    #[derive(Debug, Serialize, Deserialize)]
    enum Order {
        // Of several members that name a variant, serde takes the first.
        Book {
            #[serde(flatten)]
            entry: Entry,
        },
    }

    #[derive(Debug, Serialize, Deserialize)]
    enum Entry {
        Give(u32),
        Take(u32),
    }

    impl Entity for Till {
        const NAME: &str = "Till";
        type Call = Order;

        fn handle(&mut self, _: &mut Context<Self>, _: Order) -> Result<Reply> {
            reply(())
        }
    }

    let hook: Hook = Box::new(|request| Ok(format!("{:?}", request.call::<Till>())));
    let request = r#"{"type":"Till","handler":"Book","arguments":{"Take":9,"Give":1}}"#;
    let judged = run(&hook, request).unwrap().to_value();
    assert_eq!(judged, "Some(Book { entry: Take(9) })");
}

//! Converts between an entity's enum of calls and a handler's name with JSON arguments.

use crate::json::unknown::Unknown;
use crate::json::{Json, Object, loss, to_json};
use crate::{Entity, Error, ErrorKind, Result, Value, names};
use chatroom_entity_protocol::Invocation;
use serde::Deserialize;
use serde_ignored::Path;

/// The field of a callback that receives the result.
pub(crate) const RESULT: &str = "result";

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Call {
    pub(crate) handler: String,
    /// A JSON object, unless a client has sent something else.
    pub(crate) arguments: Json,
}

impl Call {
    pub(crate) fn parse(invocation: Invocation<'_>) -> Result<Self> {
        let arguments = match invocation.arguments {
            "" => "{}",
            arguments => arguments,
        };
        let arguments = serde_json::from_str(arguments).map_err(|error| {
            Error::new(
                ErrorKind::Invalid,
                format!("the arguments are not JSON: {error}"),
            )
        })?;
        let handler = invocation.handler.to_owned();
        Ok(Self { handler, arguments })
    }

    /// Encodes a client's call, and checks that JSON can express its arguments.
    pub(crate) fn encode<E: Entity>(call: &E::Call) -> Result<Self> {
        Self::encode_with::<E>(call, Json::plain)
    }

    /// Like [`Call::encode`], with a choice of what replaces [`Json::plain`].
    pub(crate) fn encode_with<E: Entity>(call: &E::Call, plain: fn(Json) -> Json) -> Result<Self> {
        let mut call = Self::typed::<E>(call)?;
        let read_back = call.round_trip::<E>(&call.arguments);
        call.refuse::<E>(&loss::of_input(&call.arguments, &read_back))?;
        call.arguments = plain(call.arguments);
        Ok(call)
    }

    /// Encodes an entity's call, and checks that it arrives unchanged. An unreadable one would
    /// block its receiver's mailbox.
    pub(crate) fn encode_exact<E: Entity>(call: &E::Call) -> Result<Self> {
        let mut call = Self::typed::<E>(call)?;
        let losses = loss::of_stored(&call.arguments, |json| call.round_trip::<E>(json));
        call.refuse::<E>(&losses)?;
        call.arguments = call.arguments.plain();
        Ok(call)
    }

    fn refuse<E: Entity>(&self, losses: &[loss::Loss]) -> Result<()> {
        loss::refuse(
            format_args!("can't call {}.{}", E::NAME, self.handler),
            losses,
        )
    }

    /// Reads arguments of this handler, and writes them again.
    fn round_trip<E: Entity>(&self, arguments: &Json) -> Result<Json> {
        let call = self.decode_allowing::<E>(arguments, |_| false)?;
        Ok(Self::typed::<E>(&call)?.arguments)
    }

    fn typed<E: Entity>(call: &E::Call) -> Result<Self> {
        let json = Json::typed("the call", call)?.into_content();
        let variant = if let Json::Variant(handler) | Json::Scalar(Value::String(handler)) = &json {
            Some((handler.clone(), Json::Object(Object::new())))
        } else if let Json::Object(variants) = &json
            && variants.len() == 1
            && let Some((handler, arguments)) = variants.first()
            && let arguments @ Json::Object(_) = arguments.clone().into_content()
        {
            Some((handler.clone(), arguments))
        } else {
            None
        };
        let (handler, arguments) = variant.ok_or_else(|| {
            Error::failed(format!(
                "the call {json} of {} must be a variant with named fields or none",
                E::NAME
            ))
        })?;
        Ok(Self { handler, arguments })
    }

    /// Fails unless an entity of type `E` can read this call.
    pub(crate) fn check<E: Entity>(&self) -> Result<()> {
        match self.decode::<E>() {
            Ok(_) => Ok(()),
            Err(error) => Err(Error::failed(format!("can't call {}", error.reason()))),
        }
    }

    pub(crate) fn decode<E: Entity>(&self) -> Result<E::Call> {
        self.decode_allowing::<E>(&self.arguments, |_| false)
    }

    /// Decodes a send or a timer.
    pub(crate) fn decode_pending<E: Entity>(&self) -> Result<E::Call> {
        self.decode_whole::<E>(|_| false)
    }

    pub(crate) fn decode_public<E: Entity>(&self) -> Result<E::Call> {
        if self.is_internal::<E>() {
            return Err(self.not_found::<E>());
        }
        let call = self.decode::<E>()?;
        // The client may have named an internal handler by a `serde(alias)`.
        if !E::INTERNAL.is_empty() && Self::typed::<E>(&call)?.is_internal::<E>() {
            return Err(self.not_found::<E>());
        }
        Ok(call)
    }

    pub(crate) fn decode_callback<E: Entity>(mut self, result: &Result<Json>) -> Result<E::Call> {
        if let Json::Object(arguments) = &mut self.arguments {
            arguments.insert(RESULT.to_owned(), to_json("the result", result)?);
        }
        // A callback may leave all or part of a result unread.
        self.decode_whole::<E>(|field| field.split('.').next() == Some(RESULT))
    }

    /// Also notices the unknown fields that serde hides, inside `serde(flatten)` and `serde(tag)`.
    fn decode_whole<E: Entity>(&self, may_ignore: fn(&str) -> bool) -> Result<E::Call> {
        let round_trip = |json: &Json| {
            let call = self.decode_allowing::<E>(json, may_ignore)?;
            Ok(Self::typed::<E>(&call)?.arguments)
        };
        let call = self.decode_allowing::<E>(&self.arguments, may_ignore)?;
        if let Ok(known) = Self::typed::<E>(&call)
            && let unknown = Unknown::find(&self.arguments, &known.arguments, &round_trip)
            && let Some(field) = unknown.field(may_ignore)
        {
            let reason = format!("{}.{}: unknown field `{field}`", E::NAME, self.handler);
            return Err(Error::new(ErrorKind::Invalid, reason));
        }
        Ok(call)
    }

    pub(crate) fn is_internal<E: Entity>(&self) -> bool {
        E::INTERNAL.contains(&self.handler.as_str())
    }

    fn decode_allowing<E: Entity>(
        &self,
        arguments: &Json,
        may_ignore: fn(&str) -> bool,
    ) -> Result<E::Call> {
        let handler = &self.handler;
        if !names::of::<E::Call>().variants.contains(&handler.as_str()) {
            return Err(self.not_found::<E>());
        }
        let invalid = |problem: &str| {
            Error::new(
                ErrorKind::Invalid,
                format!("{}.{handler}: {problem}", E::NAME),
            )
        };
        let Some(fields) = arguments.as_object() else {
            return Err(invalid("the arguments must be a JSON object"));
        };
        let mut unknown = Vec::new();
        let call = if let Ok(without_fields) = E::Call::deserialize(Value::from(&**handler)) {
            unknown.extend(fields.keys().cloned());
            Ok(without_fields)
        } else {
            let json = Json::Object([(handler.clone(), arguments.clone())].into());
            let mut read = |json: &Json| json.read(|path| unknown.push(segments(&path).join(".")));
            // To JSON Schema, and so to clients that follow it, `5.0` is an integer.
            read(&json).or_else(|_| read(&json.with_integers()))
        };
        let unknown = unknown.iter().find(|field| !may_ignore(field));
        let call = call.map_err(|error| {
            let path = error.path().to_string();
            match path.strip_prefix(&format!("{handler}.")) {
                Some(field) => format!("field `{field}`: {}", error.inner()),
                None => error.inner().to_string(),
            }
        });
        match (call, unknown) {
            (Ok(call), None) => Ok(call),
            (Ok(_), Some(field)) => Err(invalid(&format!("unknown field `{field}`"))),
            (Err(problem), None) => Err(invalid(&problem)),
            (Err(problem), Some(field)) => {
                Err(invalid(&format!("unknown field `{field}`; {problem}")))
            }
        }
    }

    fn not_found<E: Entity>(&self) -> Error {
        let public = public_handlers::<E>().join(", ");
        let public = if public.is_empty() { "none" } else { &public };
        let reason = format!(
            "{} has no handler `{}`; clients may call: {public}",
            E::NAME,
            self.handler
        );
        Error::new(ErrorKind::NotFound, reason)
    }
}

pub(crate) fn public_handlers<E: Entity>() -> Vec<&'static str> {
    names::variants_except::<E::Call>(E::INTERNAL)
}

fn segments(path: &Path<'_>) -> Vec<String> {
    match path {
        Path::Root => Vec::new(),
        Path::Seq { parent, index } => [segments(parent), vec![index.to_string()]].concat(),
        Path::Map { parent, key } => [segments(parent), vec![key.clone()]].concat(),
        Path::Some { parent }
        | Path::NewtypeStruct { parent }
        | Path::NewtypeVariant { parent } => segments(parent),
    }
}
